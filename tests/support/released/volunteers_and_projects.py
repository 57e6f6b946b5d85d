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

from make import HERE, PYTHON, SUPPORT, WORK, pack, run

SIGN = """
import sys
from pathlib import Path
from pyboinc.shipping.archive import signing
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
place = Path(sys.argv[1])
files = {name: (place / name).read_bytes() for name in ("app_slave.py", "app_types.py")}
key = signing.load(place / "pyboinc_private_key.pem")
signed = signing.sign_archive(uncompressed_zip(files), "app_slave.py", key)
(place / "slave.zip").write_bytes(signed)
"""
"""What ``pyboinc sign`` does with the archives that a batch waits for."""

SERVER = """
import os, socket, sys
socket.gethostname = lambda: "server"
os.umask(0o002)
from pathlib import Path
sys.path.insert(0, sys.argv[1])
from boinc_project import project_directory
place = Path(sys.argv[2])
project_directory.make_project(place)
from pyboinc.cli import main
# The scripts are the same on every computer.
main(["setup", str(place), "--yes", "--validator", "script", *sys.argv[3:]])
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
    # Without a Python of its own, the app version is small.
    run(*build, "--public-key", key, *platform, "--python3", "--output", volunteers)
    pack(data / "volunteers.tar.xz", volunteers)

    private_key = volunteers / "pyboinc_private_key.pem"
    for name in ("files", "pool_on_hosts", "pool_values"):  # job_directories.py has left them
        run(PYTHON, HERE / "slots.py", WORK / name, private_key, WORK / "slots" / name)
    pack(data / "slots.tar.xz", WORK / "slots")

    project = WORK / "project"
    wanted = ("--apps", volunteers, "--public-key", key)
    run(PYTHON, "-c", SERVER, SUPPORT, project, *wanted)
    pack(data / "project.tar.xz", project)
