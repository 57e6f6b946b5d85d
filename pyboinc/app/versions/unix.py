"""Builds app versions for Linux and macOS that bundle their own Python and packages.

Such a version has two files: a short shell script, and a tar archive with CPython.  At the start of
each job the script unpacks the archive into the slot (the job's working directory) and runs Python.

* We ship one archive rather than hundreds of files, because BOINC signs, downloads and tracks each
  file of an app version separately.
* The archive is unpacked into the slot, which the client clears after each job.  The project's
  directory is unsafe: the server can put files there that Python would load before our code.
* The binaries are shipped unmodified, because Apple's processors require their code signatures.
* The archive is uncompressed, because compressors vary and the build must be reproducible.
  ``<gzip/>`` lets BOINC compress it in transit instead.

We can't know what future jobs will import, so the archive holds the whole standard library, except
modules for user interfaces and development.  It is precompiled to save time in each job.
"""

from __future__ import annotations

import io
import re
import tarfile
from collections.abc import Iterator, Mapping

from pyboinc.app.versions import AppVersion, slave_half, version_xml
from pyboinc.app.versions.bytecode import compiled
from pyboinc.app.versions.python_form import RESET_LIBRARY_PATH
from pyboinc.app.versions.runtimes import PYTHON_HERE, UNUSED_MODULES
from pyboinc.app.zip_writer import uncompressed_zip

UNPACKED = "_runtime"
"""The folder in the slot that the archive is unpacked into."""

_LIBRARY = f"lib/python{PYTHON_HERE}"
_ZIPPED = f"lib/python{PYTHON_HERE.replace('.', '')}.zip"
"""CPython looks for its standard library here first."""

_TIMESTAMP = 315532800
"""1980-01-01, the timestamp of all files; real timestamps would make builds differ."""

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

    *python* and *packages* map paths to contents, for a CPython installation and its site-packages.
    """
    runtime = f"{version.name}_runtime"
    data = _tar(dict(_runtime_files(python, packages, version.public_key)))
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


def _runtime_files(
    python: Mapping[str, bytes], packages: Mapping[str, bytes], public_key: str
) -> Iterator[tuple[str, bytes]]:
    """Yield the path and content of each file that is unpacked on a volunteer's computer."""
    interpreter = python[f"bin/python{PYTHON_HERE}"]
    yield "bin/python3", interpreter
    binaries = [interpreter, *(data for path, data in packages.items() if path.endswith(".so"))]
    modules = slave_half.program(public_key)
    for path, data in python.items():
        folder, _, name = path.rpartition("/")
        stdlib_path = path.removeprefix(f"{_LIBRARY}/")
        if folder == "lib" and name.startswith("libpython"):
            # Most interpreters are linked statically, so ship this only if a binary refers to it.
            if any(name.encode() in binary for binary in binaries):
                yield path, data
        elif stdlib_path == path or not _is_needed(stdlib_path.removeprefix("lib-dynload/")):
            continue
        elif stdlib_path.endswith(".py"):
            modules[stdlib_path] = data
        elif stdlib_path.startswith("lib-dynload/") or stdlib_path == "LICENSE.txt":
            yield path, data
    yield _ZIPPED, uncompressed_zip(compiled(modules))
    for path, data in packages.items():
        yield f"{_LIBRARY}/site-packages/{path}", data


def _is_needed(path: str) -> bool:
    """Return whether a slave may need the file *path* of the standard library."""
    name = re.split("[/.]", path, maxsplit=1)[0]
    return name not in UNUSED_MODULES and not name.startswith(("config-", "_test"))


def _tar(tree: Mapping[str, bytes]) -> bytes:
    """Return a reproducible tar archive of *tree*, which maps paths to contents."""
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
