"""Tests that the ``multiprocessing`` children of a slave find its modules and its input."""

from __future__ import annotations

import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from job_hosts.computers import Computer

from pyboinc import codec
from pyboinc.shipping.app_versions.system_python import make_script
from pyboinc.shipping.archive import signing
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
from pyboinc.slave.boinc_api import without_reports

SLAVE = """
import multiprocessing
import sys
from {package}powers import Power
from pyboinc import pyboinc_get_input, pyboinc_return_output

given = pyboinc_get_input()  # in each process


def power(number):
    return Power(number ** given)


def put(queue):
    queue.put(power(3))


if __name__ == "__main__":
    found = []
    for method in {methods}:
        context = multiprocessing.get_context(method)
        with context.Pool(1) as pool:
            found.append(pool.map(power, [2])[0].value)
        queue = context.Queue()
        process = context.Process(target=put, args=(queue,))
        process.start()
        found.append(queue.get().value)
        process.join()
        with context.Manager() as manager:
            found.append(manager.list([process.exitcode])[0])
    pyboinc_return_output(found)
"""
"""A slave that uses a pool, a process and a manager with each of the start *methods*.

With the input 2, each method adds 4, 9 and 0 to the output: two squares, and an exit code.
"""

METHODS = ("fork", "spawn", "forkserver")
POWERS = "class Power:\n    def __init__(self, value):\n        self.value = value\n"


@pytest.mark.parametrize(
    ("isolation", "package", "files"),
    [
        ("fork", ".", {"slaves/__init__.py": "", "slaves/powers.py": POWERS}),
        ("spawn", "campaign.", {"powers.py": POWERS, ".package": "campaign"}),
    ],
)
def test_each_start_method_works(
    tmp_path: Path, isolation: str, package: str, files: dict[str, str]
) -> None:
    """Each start method works, even in a slot whose path is too long for a Unix socket.

    ``multiprocessing`` creates such sockets for its manager and its fork server.  *isolation* is
    how PyBOINC starts the slave itself.  The file ``.package`` names the package that contained the
    slave on its author's computer.
    """
    slave = SLAVE.format(package=package, methods=METHODS)
    workdir = tmp_path / ("deep" * 25)
    workdir.mkdir()
    with closing(Computer(tmp_path, isolation)) as computer:
        files = {**files, "slaves/app_slave.py": slave}
        ended = computer.run("", 2, files=files, slave="slaves/app_slave.py", slot=workdir / "slot")

        assert (ended.exit_status, (workdir / "slot/stderr.txt").exists()) == (0, False)
        assert (
            codec.decode((workdir / "slot/out").read_bytes(), codec.Registry({})) == [4, 9, 0] * 3
        )


def test_design_document_program_works_in_subprocesses(tmp_path: Path) -> None:
    """As in BOINC's design document, the slave imports neither pyboinc nor app_types."""
    slave = """
import multiprocessing
given = pyboinc_get_input()
def power(number):
    return Power(number ** given).value
if __name__ == "__main__":
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        pyboinc_return_output(pool.map(power, [3]))
"""
    with closing(Computer(tmp_path)) as computer:
        assert computer.run(slave, 2, files={"app_types.py": POWERS}).exit_status == 0
        assert computer.output() == [9]


def test_each_start_method_works_under_a_client(tmp_path: Path) -> None:
    """The test lays out a slot as a BOINC client does, and runs the app version's script in it."""
    slot = tmp_path / "slots/0"
    project = tmp_path / "projects/127.0.0.1_test"
    slot.mkdir(parents=True)
    project.mkdir(parents=True)
    key = signing.generate()
    slave = SLAVE.format(package="", methods=METHODS).encode()
    archive = uncompressed_zip({"app_slave.py": slave, "powers.py": POWERS.encode()})
    (project / "runtime").write_bytes(make_script(signing.public_key(key), sys.executable))
    (project / "runtime").chmod(0o755)
    (project / "archive").write_bytes(signing.sign_archive(archive, "app_slave.py", key))
    (project / "input").write_bytes(codec.encode(2))
    for name, target in (("slave.zip", "archive"), ("in", "input"), ("out", "output")):
        link = f"<soft_link>../../projects/127.0.0.1_test/{target}</soft_link>\n"
        (slot / name).write_text(link)
    (slot / "init_data.xml").write_text("<app_init_data>\n</app_init_data>\n")

    ended = subprocess.run(
        ["../../projects/127.0.0.1_test/runtime"], cwd=slot, capture_output=True, text=True
    )

    assert (ended.returncode, without_reports(ended.stderr)) == (0, "")
    assert codec.decode((project / "output").read_bytes(), codec.Registry({})) == [4, 9, 0] * 3
