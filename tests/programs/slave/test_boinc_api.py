"""Tests a slave's interface to its BOINC client: files, shared memory and finishing.

The tests act as the client.  A *task* is the client's word for an instance.  A *soft link* is a
small text file in the slot that names a real file in the project's directory.  Client and task
exchange messages in shared memory, which is divided into *channels*.  Each channel is an "unread"
byte followed by one message.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import zipfile
from functools import partial
from mmap import mmap
from pathlib import Path

import pytest

from pyboinc import codec
from pyboinc.errors import SlaveError
from pyboinc.slave import ModuleRegistry, boinc_api, create_instance
from pyboinc.slave.boinc_api import (
    CHANNEL_SIZE,
    CHANNELS,
    Channels,
    InitData,
    Task,
    without_reports,
)
from pyboinc.system.posix_task import shared_memory

INIT_DATA = """<app_init_data>
<major_version>7</major_version>
<wu_name>pyb_12_1</wu_name>
<result_name>pyb_12_1_0</result_name>
<project_preferences>
<wu_cpu_time>666</wu_cpu_time> & <nonsense
</project_preferences>
<wu_cpu_time>100.5</wu_cpu_time>
<checkpoint_period>60.000000</checkpoint_period>
<slot>0</slot>
</app_init_data>
"""


@pytest.fixture
def slot(tmp_path: Path) -> Path:
    """A slot as a BOINC client makes it: soft links, init_data.xml, shared memory."""
    project = tmp_path / "projects" / "127.0.0.1_test"
    slot = tmp_path / "slots" / "0"
    project.mkdir(parents=True)
    slot.mkdir(parents=True)
    (slot / "init_data.xml").write_text(INIT_DATA)
    (slot / "boinc_mmap_file").write_bytes(bytes(len(CHANNELS) * CHANNEL_SIZE))
    for name in ("in", "out"):
        link = f"<soft_link>../../projects/127.0.0.1_test/pyb_12_1_{name}</soft_link>\n"
        (slot / name).write_text(link)
    (project / "pyb_12_1_in").write_bytes(codec.encode(7))
    return slot


def project_file(slot: Path, name: str) -> Path:
    return slot.parent.parent / "projects" / "127.0.0.1_test" / name


def take_message(slot: Path, channel: str) -> str | None:
    """Read *channel* as the client does, and free it."""
    memory = bytearray((slot / "boinc_mmap_file").read_bytes())
    start = CHANNELS.index(channel) * CHANNEL_SIZE
    if not memory[start]:
        return None
    text = memory[start + 1 : start + CHANNEL_SIZE].partition(b"\0")[0].decode()
    memory[start] = 0
    with open(slot / "boinc_mmap_file", "r+b") as file:
        file.write(memory)
    return text


def memory_of(slot: Path) -> mmap:
    """Map the shared memory of *slot*, as the task does."""
    return shared_memory(str(slot), "boinc_0", CHANNEL_SIZE * len(CHANNELS))


def take_status(slot: Path) -> dict[str, float] | None:
    """Return the times and the fraction that the task has reported."""
    text = take_message(slot, "app_status")
    return None if text is None else {k: float(v) for k, v in re.findall(r"<(\w+)>([^<]*)<", text)}


# -- files


def test_soft_link_resolves_to_real_file(slot: Path) -> None:
    assert os.path.samefile(boinc_api.resolve(str(slot / "in")), project_file(slot, "pyb_12_1_in"))
    expected = os.path.realpath(project_file(slot, "pyb_12_1_out"))
    assert os.path.realpath(Task(str(slot)).resolve("out")) == expected


@pytest.mark.parametrize("content", [b"", b"data <soft_link>x</soft_link>", b"\xff" * 600, None])
def test_non_link_path_resolves_to_itself(tmp_path: Path, content: bytes | None) -> None:
    path = tmp_path / "in"
    if content is not None:
        path.write_bytes(content)
    assert boinc_api.resolve(str(path)) == str(path)
    assert boinc_api.resolve(str(tmp_path)) == str(tmp_path)


def test_init_data_parsing_ignores_user_preferences() -> None:
    """In ``INIT_DATA``, <project_preferences> holds invalid XML and a misleading <wu_cpu_time>."""
    data = InitData(INIT_DATA)
    assert data["wu_name"] == "pyb_12_1"
    assert data.number("wu_cpu_time") == 100.5
    assert data["authenticator"] == ""
    assert data.number("authenticator") == data.number("wu_name") == 0.0


# -- the channels


def test_unread_message_is_kept_unless_overwritten(slot: Path) -> None:
    channels = Channels(memory_of(slot))
    channels.send("trickle_up", "first")
    channels.send("trickle_up", "second")
    channels.send("app_status", "elsewhere")
    assert take_message(slot, "trickle_up") == "first"
    channels.send("trickle_up", "third, longer")
    channels.send("trickle_up", "last", overwrite=True)
    assert take_message(slot, "trickle_up") == "last"
    assert take_message(slot, "trickle_up") is None


def test_long_message_is_truncated_to_its_channel(slot: Path) -> None:
    Channels(memory_of(slot)).send("heartbeat", "x" * 5000)
    memory = (slot / "boinc_mmap_file").read_bytes()
    # Two bytes are needed for the "unread" flag and the terminating zero.
    assert take_message(slot, "heartbeat") == "x" * (CHANNEL_SIZE - 2)
    assert memory[CHANNELS.index("app_status") * CHANNEL_SIZE :].strip(b"\0") == b""


# -- the task


def test_status_message_has_progress_and_both_cpu_times(slot: Path) -> None:
    """Both start from the 100.5 s in ``INIT_DATA``, which the task used before this start."""
    task = Task(str(slot))
    task.report_progress(0.25)
    status = take_status(slot)
    assert status is not None
    assert status["fraction_done"] == 0.25
    assert status["checkpoint_cpu_time"] == 100.5
    assert status["current_cpu_time"] > 100.5


def test_checkpoint_updates_checkpoint_cpu_time(slot: Path) -> None:
    task = Task(str(slot))
    task.report_progress(0.5)
    task.checkpoint(lambda: None)
    status = take_status(slot)
    assert status is not None
    assert status["checkpoint_cpu_time"] > 100.5
    assert status["fraction_done"] == 0.5


def test_checkpoint_that_is_held_in_memory_is_loaded(slot: Path) -> None:
    # A pool's call creates another object for each operation.
    instance = partial(create_instance, str(slot), ModuleRegistry(()), Task(str(slot)))
    for state in (1, 2, 3):
        instance().save_checkpoint(state)
        assert instance().load_checkpoint() == state
    assert create_instance(str(slot), ModuleRegistry(()), None).load_checkpoint() == 1


def test_finish_writes_status_and_finish_file(slot: Path) -> None:
    Task(str(slot)).finish()
    assert (slot / "boinc_finish_called").read_text() == "0\n"
    assert take_status(slot) is not None


def test_a_task_without_shared_memory_works(slot: Path) -> None:
    """A client provides none if the app version does not declare a version of BOINC's API."""
    (slot / "boinc_mmap_file").unlink()
    task = Task(str(slot))
    task.report_progress(0.5)
    task.finish()
    assert (slot / "boinc_finish_called").exists()


def test_unwritable_finish_file_raises(slot: Path) -> None:
    (slot / "boinc_finish_called").mkdir()
    with pytest.raises(SlaveError, match="cannot tell the BOINC client"):
        Task(str(slot)).finish()


# -- whole slaves in a client's slot

PROGRAM = """
from pyboinc import pyboinc_fraction_done, pyboinc_get_input, pyboinc_return_output
from pyboinc import pyboinc_save_checkpoint
value = pyboinc_get_input()
pyboinc_fraction_done(0.5)
pyboinc_save_checkpoint(value)
if value != 7:
    raise SystemExit(3)
pyboinc_return_output(value ** 2)
"""


def run(slot: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, *arguments], cwd=slot, capture_output=True, text=True, check=False
    )


def install(slot: Path, archived: bool) -> list[str]:
    """Put the slave into the project's directory; return the arguments for Python to run it."""
    if not archived:
        project_file(slot, "app_slave.py").write_text(PROGRAM)
        return ["../../projects/127.0.0.1_test/app_slave.py"]
    with zipfile.ZipFile(project_file(slot, "archive_1.zip"), "w") as members:
        members.writestr("app_slave.py", PROGRAM)
    link = "<soft_link>../../projects/127.0.0.1_test/archive_1.zip</soft_link>"
    (slot / "archive.zip").write_text(link)
    return ["-m", "pyboinc.slave.runner", "archive.zip", "app_slave.py"]


@pytest.mark.parametrize("archived", [False, True], ids=["by itself", "in an archive"])
def test_slave_under_client_uses_soft_links_and_finishes(slot: Path, archived: bool) -> None:
    ended = run(slot, *install(slot, archived))
    assert (ended.returncode, without_reports(ended.stderr)) == (0, "")
    written = project_file(slot, "pyb_12_1_out").read_bytes()
    assert codec.decode(written, codec.Registry({})) == 49
    assert (slot / "out").read_text().startswith("<soft_link>")
    assert (slot / "boinc_finish_called").read_text() == "0\n"
    status = take_status(slot)
    assert status is not None
    assert status["fraction_done"] == 0.5
    assert status["checkpoint_cpu_time"] > 100.5


@pytest.mark.parametrize("archived", [False, True], ids=["by itself", "in an archive"])
def test_failing_slave_under_client_does_not_finish(slot: Path, archived: bool) -> None:
    project_file(slot, "pyb_12_1_in").write_bytes(codec.encode(8))
    ended = run(slot, *install(slot, archived))
    assert (ended.returncode, ended.stderr) == (3, "")
    assert not (slot / "boinc_finish_called").exists()
