"""Builds app versions for Linux and macOS that bundle their own Python and packages.

Such a version has two files: a short shell script, and a tar archive with CPython.  At the start of
each job the script unpacks the archive into the slot and runs Python.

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
from collections.abc import Mapping

from pyboinc.app_versions import AppVersion, slave_half, version_xml
from pyboinc.app_versions.bytecode import replace_with_pyc
from pyboinc.app_versions.runtimes import OMITTED_FROM_STDLIB, PYTHON_VERSION
from pyboinc.app_versions.system_python import RESET_LIBRARY_PATH
from pyboinc.archive.zip_writer import uncompressed_zip

RUNTIME_DIRECTORY = "_runtime"
"""The directory in the slot that the archive is unpacked into."""

_STDLIB = f"lib/python{PYTHON_VERSION}"
_STDLIB_ZIP = f"lib/python{PYTHON_VERSION.replace('.', '')}.zip"
"""CPython looks for its standard library here first.  The zip also holds our modules and a
``__main__.py``, so it is the program that is run as well."""

_TIMESTAMP = 315532800
"""1980-01-01, the timestamp of all files; real timestamps would make builds differ."""

_LAUNCHER_SCRIPT = """\
#!/bin/sh
# {name}: unpacks the Python in {runtime}, which lies beside it, and runs it.
# {key_statement}
{reset_library_path}
case "$0" in
    */*) runtime=${{0%/*}}/{runtime} ;;
    *) runtime=./{runtime} ;;
esac
# Don't trust an existing directory: a killed job or the server may have put it there.
rm -rf ./{unpacked}
if ! {{ mkdir {unpacked} && tar -xf "$runtime" -C {unpacked}; }}
then
    echo "pyboinc: cannot unpack Python in $(pwd): it needs tar and {megabytes} MB of disk" >&2
    if [ -f init_data.xml ] && command -v tar > /dev/null
    then
        # We run under a BOINC client (init_data.xml), and the disk is full: ask it to retry later.
        rm -rf ./{unpacked}
        printf '600\\nno room for Python on the disk\\n' > boinc_temporary_exit && exit 0
    fi
    exit 1
fi
exec ./{unpacked}/bin/python3 -I ./{unpacked}/{zipped}
exit 1
"""


def build(
    version: AppVersion, cpython: Mapping[str, bytes], packages: Mapping[str, bytes]
) -> dict[str, bytes]:
    """Return the files of the app version *version*: name -> content.

    *cpython* and *packages* map paths to contents, for an installation and its site-packages.
    """
    tar_name = f"{version.name}_runtime"
    data = _tar(_runtime_files(cpython, packages, version.public_key))
    main = _LAUNCHER_SCRIPT.format(
        name=version.name,
        runtime=tar_name,
        key_statement=version.key_statement,
        reset_library_path=RESET_LIBRARY_PATH,
        unpacked=RUNTIME_DIRECTORY,
        megabytes=len(data) // 1_000_000 + 1,
        zipped=_STDLIB_ZIP,
    )
    xml = version_xml(version, version.name, [tar_name], packages)
    return {version.name: main.encode(), tar_name: data, "version.xml": xml}


def _runtime_files(
    cpython: Mapping[str, bytes], packages: Mapping[str, bytes], public_key: str
) -> dict[str, bytes]:
    interpreter = cpython[f"bin/python{PYTHON_VERSION}"]
    files = {"bin/python3": interpreter}
    files |= {f"{_STDLIB}/site-packages/{path}": data for path, data in packages.items()}

    # Most interpreters are linked statically, so ship libpython only if a binary refers to it.
    binaries = [interpreter, *(data for path, data in packages.items() if path.endswith(".so"))]
    for path, data in cpython.items():
        directory, _, name = path.rpartition("/")
        is_libpython = directory == "lib" and name.startswith("libpython")
        if is_libpython and any(name.encode() in binary for binary in binaries):
            files[path] = data

    zipped_modules = slave_half.runnable_files(public_key)
    for full_path, data in cpython.items():
        path = full_path.removeprefix(f"{_STDLIB}/")
        module = re.split("[/.]", path.removeprefix("lib-dynload/"), maxsplit=1)[0]
        is_omitted = module in OMITTED_FROM_STDLIB or module.startswith(("config-", "_test"))
        if is_omitted or not full_path.startswith(f"{_STDLIB}/"):
            continue
        if path.endswith(".py"):
            zipped_modules[path] = data
        elif path.startswith("lib-dynload/") or path == "LICENSE.txt":
            files[f"{_STDLIB}/{path}"] = data
    files[_STDLIB_ZIP] = uncompressed_zip(replace_with_pyc(zipped_modules))
    return files


def _tar(tree: Mapping[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w", format=tarfile.GNU_FORMAT) as archive:
        # Python complains on stderr if this directory is missing.
        directory = tarfile.TarInfo(f"{_STDLIB}/lib-dynload")
        directory.type, directory.mode, directory.mtime = tarfile.DIRTYPE, 0o755, _TIMESTAMP
        archive.addfile(directory)
        for path in sorted(tree):
            member = tarfile.TarInfo(path)
            member.size, member.mtime = len(tree[path]), _TIMESTAMP
            member.mode = 0o755 if path.startswith("bin/") else 0o644
            archive.addfile(member, io.BytesIO(tree[path]))
    return packed.getvalue()
