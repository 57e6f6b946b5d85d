"""Builds app versions for Linux and macOS with their own Python, and packages.

Such a version has two files.  The main program is a short shell script.  At the start of each job
it unpacks the second file, a tar archive with CPython, into the slot and runs it.

* There is one archive instead of hundreds of files, because each file of a BOINC app version is
  signed, downloaded and counted by itself.
* It is unpacked into the slot and not into the project's directory.  The server can put files into
  that directory, and Python would read some of them before it runs our code.  The client clears the
  slot after each job.
* The binaries stay as they were published.  Those for a Mac have a signature, and Apple's
  processors don't run them without it.
* The archive isn't compressed.  Compressors differ from computer to computer, but the same files
  must come out everywhere.  ``<gzip/>`` lets BOINC's server and client compress it on the way.

The archive has the whole standard library, without modules for screens and developers, because we
can't know what a future slave imports.  All of it is compiled, so that no job has to do that.
"""

from __future__ import annotations

import io
import re
import tarfile
from collections.abc import Iterator, Mapping

from pyboinc.app.bundle import uncompressed_zip
from pyboinc.app.versions import AppVersion, slave_half, version_xml
from pyboinc.app.versions.bytecode import compiled
from pyboinc.app.versions.python_form import RESET_LIBRARY_PATH
from pyboinc.app.versions.runtimes import PYTHON_HERE, UNUSED_MODULES

UNPACKED = "_runtime"
"""The folder of the slot into which the archive is unpacked."""

_LIBRARY = f"lib/python{PYTHON_HERE}"
_ZIPPED = f"lib/python{PYTHON_HERE.replace('.', '')}.zip"
"""CPython looks for its standard library here first."""

_TIMESTAMP = 315532800
"""The date of all files, 1980-01-01: with their real dates two builds would differ."""

_MAIN = """\
#!/bin/sh
# {name}: unpacks the Python in {runtime}, which lies beside it, and runs it.
# {key_statement}
{reset_library_path}case "$0" in
    */*) runtime=${{0%/*}}/{runtime} ;;
    *) runtime=./{runtime} ;;
esac
# What is there may be left of a job that was killed, or a server's.
rm -rf ./{unpacked}
if ! {{ mkdir {unpacked} && tar -xf "$runtime" -C {unpacked}; }}
then
    echo "pyboinc: can not unpack Python in $(pwd): it takes tar, and {megabytes} MB of disk" >&2
    if [ -f init_data.xml ] && command -v tar > /dev/null
    then
        # The client starts this task again in ten minutes: there may be room then.
        rm -rf ./{unpacked}
        printf '600\\nno room for Python on the disk\\n' > boinc_temporary_exit && exit 0
    fi
    exit 1
fi
exec ./{unpacked}/bin/python3 -I ./{unpacked}/{zipped}
exit 1
"""


def build(
    version: AppVersion, python: Mapping[str, bytes], packages: Mapping[str, bytes]
) -> dict[str, bytes]:
    """Return the files of the app version *version*: name -> content.

    *python* is an installed CPython, path -> content; *packages* is what lies in its site-packages.
    """
    runtime = f"{version.name}_runtime"
    data = _tar(dict(_tree(python, packages, version.public_key)))
    main = _MAIN.format(
        name=version.name,
        runtime=runtime,
        key_statement=version.key_statement,
        reset_library_path=RESET_LIBRARY_PATH,
        unpacked=UNPACKED,
        megabytes=len(data) // 1_000_000 + 1,
        zipped=_ZIPPED,
    )
    xml = version_xml(version, version.name, [runtime], packages)
    return {version.name: main.encode(), runtime: data, "version.xml": xml}


def _tree(
    python: Mapping[str, bytes], packages: Mapping[str, bytes], public_key: str
) -> Iterator[tuple[str, bytes]]:
    """Yield path and content of what is unpacked on a volunteer's computer."""
    program = python[f"bin/python{PYTHON_HERE}"]
    yield "bin/python3", program
    linked = [program, *(data for path, data in packages.items() if path.endswith(".so"))]
    modules = slave_half.program(public_key)
    for path, data in python.items():
        folder, _, name = path.rpartition("/")
        inside = path.removeprefix(f"{_LIBRARY}/")
        if folder == "lib" and name.startswith("libpython"):
            # Most Pythons have this library built in, and few packages need it.
            if any(name.encode() in binary for binary in linked):
                yield path, data
        elif inside == path or not _is_needed(inside.removeprefix("lib-dynload/")):
            continue
        elif inside.endswith(".py"):
            modules[inside] = data
        elif inside.startswith("lib-dynload/") or inside == "LICENSE.txt":
            yield path, data
    yield _ZIPPED, uncompressed_zip(compiled(modules))
    for path, data in packages.items():
        yield f"{_LIBRARY}/site-packages/{path}", data


def _is_needed(path: str) -> bool:
    """Return whether a slave may need the file *path* of the standard library."""
    name = re.split("[/.]", path, maxsplit=1)[0]
    return name not in UNUSED_MODULES and not name.startswith(("config-", "_test"))


def _tar(tree: Mapping[str, bytes]) -> bytes:
    """Return an archive of *tree*, the same bytes on every computer."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w", format=tarfile.GNU_FORMAT) as archive:
        # Python complains on stderr if this directory is missing.
        folder = tarfile.TarInfo(f"{_LIBRARY}/lib-dynload")
        folder.type, folder.mode, folder.mtime = tarfile.DIRTYPE, 0o755, _TIMESTAMP
        archive.addfile(folder)
        for path in sorted(tree):
            member = tarfile.TarInfo(path)
            member.size, member.mtime = len(tree[path]), _TIMESTAMP
            member.mode = 0o755 if path.startswith("bin/") else 0o644
            archive.addfile(member, io.BytesIO(tree[path]))
    return packed.getvalue()
