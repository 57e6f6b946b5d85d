"""Tests that a volunteer's computer runs only signed code, even if the server is compromised.

The *volunteer's program* is ``pyboinc.slave.volunteer``.  It checks the signature of the archive in
its slot, unpacks the archive into ``program/``, and runs the slave.  A *soft link* is BOINC's text
file in a slot that points to a file in the project's directory.
"""

from __future__ import annotations

import errno
import os
import re
import subprocess
import sys
from pathlib import Path
from zipfile import ZipFile

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

import pyboinc
from pyboinc import codec
from pyboinc.errors import ConfigurationError, SlaveError
from pyboinc.shipping.archive import signing
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
from pyboinc.slave import boinc_api
from pyboinc.slave import client_orders as slave_watcher
from pyboinc.slave import volunteer as slave_volunteer

PROGRAM = """
import json
from app_types import double
from pyboinc import pyboinc_get_input, pyboinc_return_output
pyboinc_return_output(double(pyboinc_get_input()))
"""
TYPES = "def double(x):\n    return 2 * x\n"
ZIPPED = uncompressed_zip({"app_slave.py": PROGRAM.encode(), "app_types.py": TYPES.encode()})


@pytest.fixture(scope="module")
def key() -> rsa.RSAPrivateKey:
    return signing.generate()


@pytest.fixture(scope="module")
def other_key() -> rsa.RSAPrivateKey:
    return signing.generate()


@pytest.fixture
def slot(tmp_path: Path, key: rsa.RSAPrivateKey) -> Path:
    """A directory with a signed archive and an input; the public key beside it."""
    (tmp_path / "key").write_text(signing.public_key(key))
    slot = tmp_path / "data" / "slots" / "0"
    slot.mkdir(parents=True)
    (slot / "slave.zip").write_bytes(signing.sign_archive(ZIPPED, "app_slave.py", key))
    (slot / "in").write_bytes(codec.encode(7))
    return slot


def run_volunteer_program(slot: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the volunteer's program in *slot*, with *arguments* besides its key."""
    command = [sys.executable, "-m", "pyboinc.slave.volunteer", "--public-key", "../../../key"]
    return subprocess.run(
        [*command, *arguments], cwd=slot, capture_output=True, text=True, check=False
    )


def convert_to_client_slot(slot: Path) -> Path:
    """Rearrange *slot* as a BOINC client would set it up; return the project's directory."""
    project = slot.parent.parent / "projects" / "127.0.0.1_test"
    project.mkdir(parents=True)
    for name, target in (("slave.zip", "pyb_slave_1.zip"), ("in", "pyb_1_0.in")):
        (slot / name).rename(project / target)
        (slot / name).write_text(f"<soft_link>../../projects/127.0.0.1_test/{target}</soft_link>\n")
    link = "<soft_link>../../projects/127.0.0.1_test/pyb_1_0_0_r1_0</soft_link>\n"
    (slot / "out").write_text(link)
    (slot / "init_data.xml").write_text("<app_init_data>\n</app_init_data>\n")
    return project


def read_output(path: Path) -> object:
    return codec.decode(path.read_bytes(), codec.Registry({}))


def test_under_a_client_a_job_runs_through_soft_links(slot: Path) -> None:
    project = convert_to_client_slot(slot)
    ended = run_volunteer_program(slot)
    assert ended.returncode == 0
    assert re.fullmatch(r"pyboinc: peak memory \d+ MB\n", ended.stderr)
    assert read_output(project / "pyb_1_0_0_r1_0") == 14
    assert (slot / "boinc_finish_called").read_text() == "0\n"


def test_archive_without_valid_signature_is_rejected(
    slot: Path, other_key: rsa.RSAPrivateKey
) -> None:
    intact = (slot / "slave.zip").read_bytes()
    changed = intact.replace(b"2 * x", b"3 * x")
    for data, message in (
        (changed, "was changed or damaged"),
        (signing.sign_archive(ZIPPED, "app_slave.py", other_key), "signed by the key"),
        (ZIPPED, "not a signed archive"),
    ):
        (slot / "slave.zip").write_bytes(data)
        ended = run_volunteer_program(slot)
        assert ended.returncode == 2
        assert ended.stderr.startswith("pyboinc: ") and ended.stderr.count("\n") == 1
        assert message in ended.stderr
        assert sorted(os.listdir(slot)) == ["in", "slave.zip"]


def test_signature_does_not_cover_input(slot: Path, other_key: rsa.RSAPrivateKey) -> None:
    """The server may choose any input.  Replacing the public key invalidates old signatures."""
    for number in (7, 8):
        (slot / "in").write_bytes(codec.encode(number))
        ended = run_volunteer_program(slot)
        assert (ended.returncode, ended.stdout, ended.stderr) == (0, "", "")
        assert read_output(slot / "out") == 2 * number

    (slot / "../../../key").write_text(signing.public_key(other_key))

    assert run_volunteer_program(slot).returncode == 2


def test_signing_does_not_encrypt(slot: Path) -> None:
    (slot / "in").write_bytes(codec.encode("open sesame"))

    assert b"pyboinc_return_output(double(" in (slot / "slave.zip").read_bytes()
    assert b"open sesame" in (slot / "in").read_bytes()


def test_missing_or_oversized_archive_is_reported(slot: Path) -> None:
    (slot / "slave.zip").unlink()
    ended = run_volunteer_program(slot)
    assert (ended.returncode, ended.stderr.count("\n")) == (1, 1)
    assert "no signed archive to run here" in ended.stderr
    with open(slot / "slave.zip", "wb") as file:
        file.truncate(100_000_001)
    ended = run_volunteer_program(slot)
    assert (ended.returncode, ended.stderr.count("\n")) == (2, 1)
    assert "larger than 100,000,000 bytes" in ended.stderr


def test_files_planted_by_server_are_not_run(slot: Path) -> None:
    planted = [slot / "program" / name for name in ("json.py", "numpy/__init__.py", "x.pyc")]
    for path in planted:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("raise SystemExit('theirs')")
    ended = run_volunteer_program(slot)
    assert (ended.returncode, ended.stderr) == (0, "")
    assert read_output(slot / "out") == 14
    assert not any(path.exists() for path in planted)


@pytest.mark.parametrize("link", [False, True])
def test_server_cannot_block_unpack_directory(slot: Path, tmp_path: Path, link: bool) -> None:
    (tmp_path / "precious").mkdir()
    (tmp_path / "precious" / "file").touch()
    if link:
        (slot / "program").symlink_to(tmp_path / "precious")
    else:
        (slot / "program").touch()
    assert run_volunteer_program(slot).returncode == 0
    assert os.listdir(tmp_path / "precious") == ["file"]


@pytest.mark.parametrize(
    "target",
    [
        "/etc/passwd",
        "../../../precious",
        "../../projects/../../precious",
        "../../projects/127.0.0.1_test/../../../precious",
        "../../projects/127.0.0.1_test/..",
        "../../projects/../precious",
        "../../projects/./precious",
        "../../slots/1/in",
        "precious",
        "",
    ],
)
def test_soft_link_outside_project_is_rejected(tmp_path: Path, target: str) -> None:
    (tmp_path / "out").write_text(f"<soft_link>{target}</soft_link>\n")
    with pytest.raises(SlaveError, match="no BOINC client makes"):
        boinc_api.resolve(str(tmp_path / "out"))


def test_server_cannot_redirect_output(slot: Path, tmp_path: Path) -> None:
    project = convert_to_client_slot(slot)
    (tmp_path / "precious").write_text("precious")
    (slot / "out").write_text("<soft_link>../../../precious</soft_link>\n")
    ended = run_volunteer_program(slot)
    assert ended.returncode == 1
    assert "a soft link that no BOINC client makes" in ended.stderr
    assert (tmp_path / "precious").read_text() == "precious"
    assert sorted(os.listdir(project)) == ["pyb_1_0.in", "pyb_slave_1.zip"]


def test_hostile_input_is_refused(slot: Path) -> None:
    (slot / "in").write_bytes(b"\x80\x04cos\nsystem\n(S'touch theirs'\ntR.")
    ended = run_volunteer_program(slot)
    assert ended.returncode == 1
    assert "RejectedResult" in ended.stderr
    assert not (slot / "theirs").exists()


def test_missing_or_invalid_key_is_reported(slot: Path) -> None:
    command = [sys.executable, "-m", "pyboinc.slave.volunteer"]
    for arguments, message in (
        ([], "usage: "),
        (["--public-key", "missing"], "missing"),
        (["--public-key", "in"], "not a PyBOINC public key"),
    ):
        ended = subprocess.run(
            [*command, *arguments], cwd=slot, capture_output=True, text=True, check=False
        )
        assert ended.returncode in (1, 2)
        assert message in ended.stderr and ended.stderr.count("\n") == 1


def test_traceback_under_client_shows_only_slave_frames(slot: Path, key: rsa.RSAPrivateKey) -> None:
    """PyBOINC's own frames are hidden even if it is started by a relative path, as by a client."""
    failing_archive = uncompressed_zip(
        {"app_slave.py": b"def fails():\n    raise ValueError('seven')\nfails()\n"}
    )
    (slot / "slave.zip").write_bytes(signing.sign_archive(failing_archive, "app_slave.py", key))
    app = slot.parent.parent / "app.pyz"
    with ZipFile(app, "w") as archive:
        package = Path(pyboinc.__file__).parent
        for pattern in ("*.py", "slave/*.py", "codec/*.py", "system/*.py"):
            for file in package.glob(pattern):
                archive.write(file, file.relative_to(package.parent))
        start = f"from pyboinc.slave.volunteer import main\nmain({signing.public_key(key)!r})\n"
        archive.writestr("__main__.py", start)
    ended = subprocess.run(
        [sys.executable, "-I", "../../app.pyz"],
        cwd=slot,
        capture_output=True,
        text=True,
        check=False,
    )
    assert ended.returncode == 1
    assert ended.stderr.endswith("ValueError: seven\n")
    assert "app.pyz" not in ended.stderr


def test_a_full_disk_is_tried_again_later(slot: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Under a client, the task asks to be restarted later.  Without a client, it is an error."""
    public_key = (slot.parent.parent.parent / "key").read_text()
    monkeypatch.chdir(slot)
    # The program runs in pytest's process.  So it must not lock the slot, start the thread that
    # obeys the client, or really exit.
    monkeypatch.setattr(boinc_api.Task, "lock_slot", lambda self: None)
    monkeypatch.setattr(slave_watcher.Watcher, "start", lambda self: None)
    monkeypatch.setattr(os, "_exit", lambda status: (_ for _ in ()).throw(SystemExit(status)))

    def fail_with_enospc(*arguments: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "chmod", fail_with_enospc)
    with pytest.raises(ConfigurationError, match="No space left"):
        slave_volunteer.run(public_key)
    with pytest.raises(SystemExit, match="^2$"):
        slave_volunteer.main(public_key)
    convert_to_client_slot(slot)
    with pytest.raises(SystemExit, match="^0$"):
        slave_volunteer.run(public_key)
    seconds, reason, _ = (slot / "boinc_temporary_exit").read_text().split("\n")
    assert seconds == "600"
    assert "No space left" in reason
