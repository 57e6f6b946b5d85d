"""Builds the self-contained form of an app version for Windows: one exe, made on any computer.

The exe is a small launcher (``launcher.c``, compiled to ``launcher.exe``) with a zip file at its
end.  The launcher unpacks this into the slot: a whole CPython, packages and the slave half of
PyBOINC.  The folders are those of an installed Python, but the standard library is one file::

    _runtime/
        python.exe, python311.dll, vcruntime140.dll
        python311._pth          where modules are, so that Python ignores the registry and the user
        python311.zip           the standard library, and time zones, which Windows lacks
        pyboinc.zip             the slave half, and the program that is started
        DLLs/
        Lib/site-packages/      packages

Nothing in it is compressed, so its bytes are the same wherever it is made.  With
``<gzip/>`` in ``version.xml`` a server sends it compressed, to a third of its size.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path, PurePosixPath

from pyboinc.app.bundle import uncompressed_zip
from pyboinc.app.versions import slave_half
from pyboinc.app.versions.bytecode import compiled
from pyboinc.app.versions.runtimes import UNUSED_MODULES
from pyboinc.errors import ConfigurationError

LAUNCHER = Path(__file__).with_name("launcher.exe")

_PYTHON_DLL = re.compile(r"python3[0-9]+\.dll")
_BESIDE_PYTHON = re.compile(
    r"python\.exe|python[0-9]+\.dll|vcruntime[0-9_]+\.dll|LICENSE\.txt", re.I
)
_NOT_FOR_SLAVES = re.compile(r"_test|_ctypes_test|_tkinter|tcl|tk|winsound|zlib1", re.I)
"""Files in ``DLLs`` for tests and screens; their names begin so."""

_UNUSED_MODULES = {*UNUSED_MODULES, "tests"}


def executable(
    runtime: Mapping[str, bytes], packages: Mapping[str, bytes], public_key: str
) -> bytes:
    """Return the exe that runs on Windows what the holder of *public_key* has signed.

    *runtime* has the files of a CPython for Windows, of this Python's version, by their paths where
    it is installed, with slashes: ``python.exe``, ``python311.dll``, ``vcruntime140.dll``,
    ``DLLs/_ssl.pyd``, ``Lib/os.py``.  That is the layout of python-build-standalone's
    ``install_only`` archives, below their folder ``python``.  What no slave needs is left out here.

    *packages* has the files of packages by their paths in ``site-packages``: ``numpy/__init__.py``,
    ``numpy.libs/msvcp140-263139962577ecda4cd9469ca360a746.dll``.  All of them are taken.

    *public_key* is the text that ``signing.read_public_key`` returns.  Raises
    ``ConfigurationError`` if *runtime* is no such CPython.
    """
    libraries = [name for name in runtime if _PYTHON_DLL.fullmatch(name)]
    if len(libraries) != 1 or "python.exe" not in runtime or "Lib/os.py" not in runtime:
        raise ConfigurationError(
            "this is no CPython for Windows, which has python.exe, python311.dll or another, and "
            f"Lib/os.py; it has {', '.join(sorted(runtime)[:3]) or 'no file'}"
        )
    name = libraries[0].removesuffix(".dll")
    modules = compiled({path: data for path, data in runtime.items() if _is_of_library(path)})
    library = {path.removeprefix("Lib/"): data for path, data in modules.items()}
    library |= _time_zones()
    inside = {path: data for path, data in runtime.items() if _is_kept_as_file(path)}
    inside |= {f"Lib/site-packages/{path}": data for path, data in packages.items()}
    ours = compiled(slave_half.program(public_key))
    inside |= {
        f"{name}.zip": uncompressed_zip(library),
        f"{name}._pth": f"{name}.zip\npyboinc.zip\nDLLs\nLib/site-packages\nimport site\n".encode(),
        "pyboinc.zip": uncompressed_zip(ours),
    }
    return LAUNCHER.read_bytes() + uncompressed_zip(inside)


def _time_zones() -> dict[str, bytes]:
    """Return the package in which ``zoneinfo`` looks where the system has no time zones."""
    import tzdata

    package = Path(tzdata.__file__).parent
    files = [path for path in package.rglob("*") if path.is_file() and path.suffix != ".pyc"]
    return {path.relative_to(package.parent).as_posix(): path.read_bytes() for path in files}


def _is_of_library(path: str) -> bool:
    """Return whether *path* is a module of the standard library that a slave may want."""
    first, *parts = PurePosixPath(path).with_suffix("").parts
    return first == "Lib" and path.endswith(".py") and _UNUSED_MODULES.isdisjoint(parts)


def _is_kept_as_file(path: str) -> bool:
    """Return whether Windows must find the runtime's *path* as a file."""
    folder, _, name = path.rpartition("/")
    if folder == "DLLs":
        return name.endswith((".dll", ".pyd")) and not _NOT_FOR_SLAVES.match(name)
    return not folder and _BESIDE_PYTHON.fullmatch(name) is not None
