"""Runs a MariaDB server for the duration of a test run, and cleans up even if pytest is killed.

    python guardian.py DIRECTORY PROCESS

It creates a database in DIRECTORY, and starts ``mariadbd`` on it.  Then it creates the file
``ready`` there, or the file ``failed`` with the reason.  When the process with the ID PROCESS has
exited, it stops the server and removes the directory.
"""

from __future__ import annotations

import ctypes
import getpass
import select
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

from runs.pidfds import open_pidfd

_SERVER_OPTIONS = (
    "--innodb-buffer-pool-size=64M",
    "--innodb-log-file-size=16M",
    "--innodb-flush-log-at-trx-commit=0",
    "--innodb-use-native-aio=0",
    "--innodb-flush-method=fsync",
    "--performance-schema=off",
    "--skip-log-bin",
    "--skip-name-resolve",
    "--max-allowed-packet=64M",
    "--sql-mode=TRADITIONAL,ONLY_FULL_GROUP_BY",
)


def end_with_parent() -> None:
    """Have the kernel kill this process when its parent dies."""
    ctypes.CDLL(None).prctl(1, signal.SIGKILL)  # 1 is PR_SET_PDEATHSIG


def start(directory: Path) -> subprocess.Popen[bytes]:
    """Make a database in *directory* and start the server; raises if it does not come up."""
    user = [f"--user={getpass.getuser()}"]
    # Use a private tmpdir: at startup, a server deletes all temporary tables there, even those of
    # another server.
    data = [f"--datadir={directory / 'data'}", f"--tmpdir={directory}"]
    with open(directory / "log", "wb") as log:
        subprocess.run(
            [
                "mariadb-install-db",
                "--no-defaults",
                *data,
                *user,
                *_SERVER_OPTIONS[:2],
                "--skip-test-db",
                "--auth-root-authentication-method=normal",
            ],
            stdout=log,
            stderr=log,
            check=True,
        )
        server = subprocess.Popen(
            [
                "mariadbd",
                "--no-defaults",
                *data,
                *user,
                *_SERVER_OPTIONS,
                "--skip-networking",
                f"--socket={directory / 'sock'}",
                f"--pid-file={directory / 'pid'}",
            ],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            preexec_fn=end_with_parent,
        )
    while not (directory / "sock").exists():
        if server.poll() is not None:
            raise OSError(f"mariadbd ended with {server.returncode}")
        time.sleep(0.02)
    return server


def main(directory: Path, process: int) -> None:
    """Run the server until the process with the ID *process* has exited."""
    pidfd = open_pidfd(process)
    server = None
    try:
        try:
            server = start(directory)
            (directory / "ready").touch()
        except (OSError, subprocess.CalledProcessError) as error:
            (directory / "failed").write_text(f"{error}\n{(directory / 'log').read_text()[-2000:]}")
        select.select([pidfd], [], [])
    finally:
        if server is not None:
            server.kill()  # no clean shutdown is needed, since its data is deleted
            server.wait()
        shutil.rmtree(directory, ignore_errors=True)
        directory.with_name(f".{directory.name}.lock").unlink(missing_ok=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
