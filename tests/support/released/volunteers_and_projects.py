"""What a release leaves at a BOINC project and on volunteers' computers.

``volunteers.tar.xz``: a key pair, an archive signed with it, and the app version that
``pyboinc build`` makes for Linux.  ``project.tar.xz``: a project that ``pyboinc setup`` has
prepared; ``project_directory.py`` of the release stands in for BOINC's ``make_project``.
``slots.tar.xz``: a master's job and a pool's job with files, as a host gets them, signed with the
same key.
"""

from __future__ import annotations

import shutil
from pathlib import Path

from make import HERE, PYTHON, WORK, has_files, has_values, pack, run, support

SIGN = """
import sys
from pathlib import Path
try:
    from pyboinc.archive import signing, zip_writer as bundle
except ImportError:
    try:  # the places that they had at 0b6a8a18
        from pyboinc.app import bundle, signing
    except ImportError:  # and at 320ff60
        from pyboinc import bundle, signing
make_zip = getattr(bundle, "uncompressed_zip", None) or bundle.stored_zip  # its earlier name
place = Path(sys.argv[1])
files = {name: (place / name).read_bytes() for name in ("app_slave.py", "app_types.py")}
key = signing.load(place / "pyboinc_private_key.pem")
(place / "slave.zip").write_bytes(signing.sign_archive(make_zip(files), "app_slave.py", key))
"""
"""What ``pyboinc sign`` does with the archives that a batch waits for."""

SERVER = """
import os, socket, sys
socket.gethostname = lambda: "server"
os.umask(0o002)
from pathlib import Path
sys.path.insert(0, sys.argv[1])
try:
    from boinc_project import project_directory
except ImportError:  # its place until 924a661a
    import project_directory
place = Path(sys.argv[2])
project_directory.make_project(place)
if hasattr(project_directory, "start_project"):  # what make_project does itself at 320ff60
    project_directory.start_project(place)
from pyboinc.cli import main
# Without a compiler: the scripts alone are the same on every computer.
main(["setup", str(place), "--yes", "--no-compiler", "--validator", "script", *sys.argv[3:]])
"""


def make(data: Path) -> None:
    """Write the archives into *data*."""
    volunteers = WORK / "volunteers"
    volunteers.mkdir()
    for name in ("app_slave.py", "app_types.py"):
        shutil.copy(HERE / "programs/volunteers" / name, volunteers)
    run(PYTHON, "-m", "pyboinc", "keygen", "--no-passphrase", volunteers)
    run(PYTHON, "-c", SIGN, volunteers)
    key = volunteers / "pyboinc_public_key"
    platform = ("--platform", "x86_64-pc-linux-gnu")
    build = (PYTHON, "-m", "pyboinc", "build")
    # Without a Python of their own they are small; 320ff60 made no others unless it was told to.
    small = ("--python3",) if "--python3" in run(*build, "--help") else ()
    run(*build, "--public-key", key, *platform, *small, "--output", volunteers)
    pack(data / "volunteers.tar.xz", volunteers)

    if has_files():
        private_key = volunteers / "pyboinc_private_key.pem"
        names = ["files", "pool_on_hosts", *["pool_values"] * has_values()]
        for name in names:  # job_directories.py has left them
            run(PYTHON, HERE / "slots.py", WORK / name, private_key, WORK / "slots" / name)
        pack(data / "slots.tar.xz", WORK / "slots")

    project = WORK / "project"
    wanted = ("--apps", volunteers, "--public-key", key)
    run(PYTHON, "-c", SERVER, support(), project, *wanted)
    pack(data / "project.tar.xz", project)
