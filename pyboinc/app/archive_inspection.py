"""Checks the zip archive of a slave (a program for hosts) before it is signed.

A signature covers the archive and the name of the program in it that hosts are to run.
"""

from __future__ import annotations

from io import BytesIO
from zipfile import ZipFile

from pyboinc.app.bundle import FUNCTION_SUFFIX
from pyboinc.app.file_names import has_control_characters
from pyboinc.errors import ConfigurationError
from pyboinc.printed import printable_line
from pyboinc.slave.files import EXECUTOR_DIRECTORY

DEFAULT_SLAVE = "app_slave.py"
"""The program to run if the archive contains this file and no other program is specified."""


def checked_names(zipped: bytes) -> list[str]:
    """Return the file names in the zip archive *zipped*; raise if it must not be signed.

    The signer approves the archive from a printed list of these names, so no name may contain
    control characters that could erase or forge a line of that list.
    """
    try:
        with ZipFile(BytesIO(zipped)) as archive:
            names = archive.namelist()
            for member in archive.infolist():
                archive.read(member)  # raises an error if its checksum is wrong
    except Exception as error:  # noqa: BLE001  # zipfile raises many types for damaged data
        raise ConfigurationError(
            f"the file to sign is not a slave's archive, or is damaged; copy it again ({error!r})"
        ) from None
    for name in names:
        if has_control_characters(name):
            raise ConfigurationError(
                f"the archive is not signed: the name {printable_line(name)} in it has a control"
                " character; rename that file, and pack the slave again"
            )
    return names


def program_in(zipped: bytes, slave: str = "") -> str:
    """Return the name of the program to run in the archive *zipped*.

    In order of preference: *slave*, ``app_slave.py``, the only file that returns an output, or the
    only Python file.
    """
    names = checked_names(zipped)
    if slave and slave not in names:
        raise ConfigurationError(
            f"the archive has no program {slave!r} to run; it contains {', '.join(names)}"
        )
    if slave or DEFAULT_SLAVE in names:
        return slave or DEFAULT_SLAVE
    sources = [
        name for name in names if name.endswith(".py") and not name.startswith(EXECUTOR_DIRECTORY)
    ]
    with ZipFile(BytesIO(zipped)) as archive:
        programs = [
            name
            for name in sources
            if name.endswith(FUNCTION_SUFFIX) or b"pyboinc_return_output" in archive.read(name)
        ]
    if len(programs) == 1 or len(sources) == 1:
        return (programs or sources)[0]
    raise ConfigurationError(
        "it is not clear which program of the archive is to be run; name it: --slave PROGRAM, one "
        f"of {', '.join(programs or sources or names)}"
    )
