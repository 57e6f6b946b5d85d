"""Tests the content of the exe that ``pyboinc build`` makes for Windows, without running it.

The exe is a small compiled *launcher*, followed by a zip file with Python and PyBOINC.  Every
Windows executable starts with the bytes "MZ".
"""

from __future__ import annotations

import io
import shutil
import subprocess
import zipfile
from pathlib import Path

import pytest

from pyboinc.errors import ConfigurationError
from pyboinc.shipping.app_versions import windows_exe
from pyboinc.shipping.archive import signing

COMPILER = "x86_64-w64-mingw32-gcc"

# A dummy CPython for Windows, as paths and contents.
RUNTIME = {
    "python.exe": b"MZ python",
    "pythonw.exe": b"MZ",
    "python3.dll": b"MZ three",
    "python311.dll": b"MZ all",
    "vcruntime140.dll": b"MZ C",
    "zlib.dll": b"MZ without which some builds of Python don't start",
    "LICENSE.txt": b"PSF",
    "DLLs/_ssl.pyd": b"MZ ssl",
    "DLLs/_testcapi.pyd": b"MZ test",
    "DLLs/tcl86t.dll": b"MZ Tcl",
    "Lib/os.py": b"import abc\n",
    "Lib/json/__init__.py": b"",
    "Lib/test/support.py": b"",
    "Lib/site-packages/pip/__init__.py": b"",
    "Lib/tkinter/__init__.py": b"",
    "Scripts/pip.exe": b"MZ",
    "include/Python.h": b"",
}


@pytest.fixture(scope="module")
def public_key() -> str:
    return signing.public_key(signing.generate())


def test_exe_contains_python_without_unneeded_files(public_key: str) -> None:
    exe = windows_exe.build_exe(RUNTIME, {"numpy/__init__.py": b"1\n"}, public_key)
    assert exe.startswith(b"MZ")
    with zipfile.ZipFile(io.BytesIO(exe)) as members:
        names = {name for name in members.namelist() if not name.endswith("/")}
        library = zipfile.ZipFile(io.BytesIO(members.read("python311.zip"))).namelist()
        main = zipfile.ZipFile(io.BytesIO(members.read("pyboinc.zip"))).read("__main__.pyc")
    assert names == {
        "python.exe",
        "python3.dll",
        "python311.dll",
        "python311._pth",
        "python311.zip",
        "vcruntime140.dll",
        "zlib.dll",
        "LICENSE.txt",
        "pyboinc.zip",
        "DLLs/_ssl.pyd",
        "Lib/site-packages/numpy/__init__.py",
    }
    assert [name for name in library if not name.startswith("tzdata/")] == [
        "json/",
        "json/__init__.pyc",
        "os.pyc",
    ]
    assert "tzdata/zoneinfo/Europe/Berlin" in library
    assert public_key.encode() in main


def test_exe_build_is_reproducible(public_key: str) -> None:
    """Clients never download a file name twice, so a rebuild must give the same bytes."""
    another_order = dict(reversed(RUNTIME.items()))
    exe = windows_exe.build_exe(RUNTIME, {}, public_key)
    assert exe == windows_exe.build_exe(another_order, {}, public_key)


@pytest.mark.parametrize("missing", ["python.exe", "python311.dll", "Lib/os.py"])
def test_invalid_runtime_is_rejected(public_key: str, missing: str) -> None:
    runtime = {name: data for name, data in RUNTIME.items() if name != missing}
    with pytest.raises(ConfigurationError, match="not a CPython for Windows"):
        windows_exe.build_exe(runtime, {}, public_key)


@pytest.mark.skipif(shutil.which(COMPILER) is None, reason=f"there is no {COMPILER}")
def test_shipped_launcher_matches_its_source(tmp_path: Path) -> None:
    """The compiler's version and command line are taken from a comment in launcher.c."""
    source = windows_exe.LAUNCHER.with_suffix(".c")
    text = source.read_text()
    version = subprocess.check_output([COMPILER, "-dumpfullversion"], text=True).strip()
    if f"GCC {version}," not in text:
        pytest.skip(f"launcher.exe was compiled by another GCC than {version}")
    command = [COMPILER, *text.partition(f"{COMPILER} ")[2].partition("*/")[0].split()]
    subprocess.run([*command, "-o", tmp_path / "launcher.exe"], cwd=source.parent, check=True)
    assert (tmp_path / "launcher.exe").read_bytes() == windows_exe.LAUNCHER.read_bytes()
