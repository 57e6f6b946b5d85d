"""Creates a local mirror of python-build-standalone, so that tests can build app versions.

For this computer's platform, the mirror can hold the Python that runs the tests, so that the app
version really works.  For the other platforms it holds dummy files in the right layout.
"""

from __future__ import annotations

import functools
import io
import os
import re
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
from collections.abc import Iterator, Mapping
from hashlib import sha256
from pathlib import Path

from pyboinc.shipping import app_versions as versions
from pyboinc.shipping.app_versions.runtimes import OMITTED_FROM_STDLIB, PYTHON_VERSION, TARGETS

RELEASE = "20260101"
_TARGET = f"{os.uname().machine}-unknown-linux-gnu"
THIS_PLATFORM = next(platform for platform, target in TARGETS.items() if target == _TARGET)
"""BOINC's name of this computer's platform."""

_LIBRARY = f"lib/python{PYTHON_VERSION}"
_DLL = f"python{PYTHON_VERSION.replace('.', '')}.dll"
_LINKS = {"bin/python3": f"python{PYTHON_VERSION}"}

# The dummy installations, as paths and contents.  MACOS is used for Linux too.
WINDOWS = {
    "python.exe": b"MZ",
    _DLL: b"MZ",
    "vcruntime140.dll": b"MZ",
    "DLLs/_ssl.pyd": b"MZ",
    "Lib/os.py": b"import abc\n",
    "Lib/site-packages/pip/__init__.py": b"",
}
MACOS = {
    f"bin/python{PYTHON_VERSION}": b"\xcf\xfa\xed\xfe a signed program",
    f"lib/libpython{PYTHON_VERSION}.dylib": b"\xcf\xfa\xed\xfe for who embeds it",
    f"{_LIBRARY}/os.py": b"import abc\n",
    f"{_LIBRARY}/LICENSE.txt": b"PSF",
    f"{_LIBRARY}/lib-dynload/_dbm.so": b"\xcf\xfa\xed\xfe signed, too",
    f"{_LIBRARY}/lib-dynload/_tkinter.so": b"",
    f"{_LIBRARY}/site-packages/pip/__init__.py": b"",
    f"{_LIBRARY}/test/support.py": b"",
    f"include/python{PYTHON_VERSION}/Python.h": b"",
}


def name_of(platform: str) -> str:
    """Return the file name of the archive for the BOINC *platform*."""
    version = ".".join(map(str, sys.version_info[:3]))
    return f"cpython-{version}+{RELEASE}-{TARGETS[platform]}-install_only_stripped.tar.gz"


def mirror(folder: Path, runs: bool = True) -> Path:
    """Fill *folder* with an archive for each platform, and return it.

    If *runs* is true, the archive for this computer's platform holds a working Python.
    """
    for platform in TARGETS:
        tree = WINDOWS if platform == versions.WINDOWS else MACOS
        is_real = runs and platform == THIS_PLATFORM
        put(folder, platform, dict(this_python()) if is_real else tree)
    return folder


def put(
    folder: Path, platform: str, tree: Mapping[str, bytes], links: Mapping[str, str] = _LINKS
) -> None:
    """Add the files *tree* to the mirror in *folder*, as the Python for *platform*."""
    folder.mkdir(parents=True, exist_ok=True)
    data = packed(tree, links)
    (folder / name_of(platform)).write_bytes(data)
    with open(folder / "SHA256SUMS", "a") as sums:
        sums.write(f"{sha256(data).hexdigest()}  {name_of(platform)}\n")


def packed(tree: Mapping[str, bytes], links: Mapping[str, str] = _LINKS) -> bytes:
    """Return a .tar.gz of the files *tree*, laid out like python-build-standalone's archives.

    The files are in the directory ``python``, and *links* maps symbolic links to their targets.
    """
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w:gz", compresslevel=1) as archive:
        for path, content in tree.items():
            member = tarfile.TarInfo(f"python/{path}")
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
        for path, target in links.items():
            link = tarfile.TarInfo(f"python/{path}")
            link.type = tarfile.SYMTYPE
            link.linkname = target
            archive.addfile(link)
    return data.getvalue()


def this_python() -> Iterator[tuple[str, bytes]]:
    """Yield the path in an archive and the content of each file of the running Python."""
    program = Path(sys.base_exec_prefix, "bin", f"python{PYTHON_VERSION}")
    yield f"bin/python{PYTHON_VERSION}", _stripped(program)
    shared = Path(sysconfig.get_config_var("LIBDIR"), str(sysconfig.get_config_var("INSTSONAME")))
    if shared.suffix != ".a" and shared.is_file():
        yield f"lib/{shared.name}", shared.read_bytes()
    library = Path(sysconfig.get_path("stdlib"))
    # A Python from conda brings its own libffi, zlib and so on.
    needed = subprocess.check_output(["ldd", *library.glob("lib-dynload/*.so")], text=True)
    for name in sorted(set(re.findall(rf"=> ({re.escape(sys.base_prefix)}/\S+)", needed))):
        yield f"lib/{Path(name).name}", Path(name).read_bytes()
    # Skip what app versions omit anyway, such as the 45 MB in config-* for embedding Python.
    unwanted = {*OMITTED_FROM_STDLIB, "tests", "site-packages", "__pycache__"}
    for folder, folders, names in os.walk(library):
        folders[:] = sorted(
            subfolder for subfolder in {*folders} - unwanted if "config-" not in subfolder
        )
        for name in sorted(names):
            path = Path(folder, name)
            data = _stripped(path) if path.suffix == ".so" else path.read_bytes()
            yield f"{_LIBRARY}/{path.relative_to(library).as_posix()}", data


@functools.cache
def _stripped(binary: Path) -> bytes:
    """Return *binary* without debug information, which is most of it and slow to compress."""
    with tempfile.TemporaryDirectory() as directory:
        copy = Path(directory, binary.name)
        subprocess.run(["objcopy", "--strip-debug", binary, copy], check=True)
        return copy.read_bytes()
