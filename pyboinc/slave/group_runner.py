"""Runs the jobs of a group (``group_format.py``) one after another, in the slot of their task.

Each job gets the processes that a task of its own would have, and a slot without any trace of the
jobs before it.  The group *closes* when time is up, a job has failed, or the outputs have grown
large.  What has ended by then is uploaded at once, and a job that is still running continues.  The
server gives the others to later tasks.

The group's state is in the slot, under names that no server can create.  A task that is restarted
resumes the job that was running, and starts no other.
"""

from __future__ import annotations

import os
import time
from shutil import rmtree
from threading import Timer

from pyboinc.errors import SlaveError
from pyboinc.slave import INPUT, OUTPUT, inline_input
from pyboinc.slave.boinc_api import (
    FINISHED_FILE,
    FOLLOWER_FILE,
    JOB_FINISHED_FILE,
    STDERR_FILE,
    TRICKLED_FILE,
    Task,
)
from pyboinc.slave.files import TRICKLE_UP, read_bytes, write_atomically, write_bytes
from pyboinc.slave.group_format import (
    CLOSING_SECONDS,
    INPUTS_FILE,
    OUTCOME_FILES,
    FollowerReport,
    count_followers,
    pack,
    unpack,
)
from pyboinc.slave.seal import SEALED_OUTPUT, Seal
from pyboinc.system.task import task_system

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn

_STATE_PREFIX = "pyboinc..group_"
_FIRST_NAMES = f"{_STATE_PREFIX}names"  # what the slot had before the leader
_REPORT_PREFIX = f"{_STATE_PREFIX}report_"  # followed by the position of a follower that has ended
_LEFT_RUNNING = f"{_STATE_PREFIX}running"  # the position of the one that ran when the group closed

_MAX_WAITING_BYTES = 1_000_000  # of outputs; they count towards each job's disk limit


def run_group(slot: str) -> None:
    """Run the group in *slot*, and exit.  This returns only in a child, which is to run one job."""
    group = _Group(slot)
    if group.is_child_after_leader() or group.is_child_after_followers():
        return
    group.finish()


class _Group:
    def __init__(self, slot: str) -> None:
        self._slot = slot
        self._task = Task(slot)
        self._is_restarted = os.path.exists(self._path(_FIRST_NAMES))
        if not self._is_restarted:
            write_atomically(self._path(_FIRST_NAMES), os.fsencode("/".join(os.listdir(slot))))
        max_size, *self._inputs = unpack(read_bytes(self._task.resolve(INPUTS_FILE))) or [b""]
        if not max_size.isdigit():
            raise SlaveError("the inputs of this task's further jobs are damaged")
        self._max_file_size = int(max_size)
        self._position = 0  # of the follower that runs, or is the next
        while os.path.exists(self._report_path(self._position)):
            self._position += 1
        self._end = self._position  # the position at which no further follower starts
        self._is_closed = os.path.exists(self._path(_LEFT_RUNNING))

    def _path(self, name: str) -> str:
        return os.path.join(self._slot, name)

    def _report_path(self, position: int) -> str:
        return self._path(f"{_REPORT_PREFIX}{position}")

    def _left_running(self) -> int:
        return int(read_bytes(self._path(_LEFT_RUNNING)))

    def is_child_after_leader(self) -> bool:
        """Run the leader unless it has ended, and decide how many followers may run."""
        if os.path.exists(self._path(FOLLOWER_FILE)):
            last = self._left_running() if self._is_closed else self._position
            self._end = min(last + 1, len(self._inputs))
            return False
        if self._fork_job():
            return True
        sealed = self._task.resolve(SEALED_OUTPUT)
        seal = Seal.at_end_of(_read_if_present(sealed))
        count = count_followers(seal.elapsed) if seal and not self._is_restarted else 0
        if not (count and self._clear_slot()):
            self.finish()
        write_bytes(self._path(FOLLOWER_FILE), b"")
        self._end = min(count, len(self._inputs))
        return False

    def is_child_after_followers(self) -> bool:
        os.environ.pop(inline_input.VARIABLE, None)
        closing_time = time.monotonic() + (0 if self._is_restarted else CLOSING_SECONDS)
        waiting_bytes = 0
        while self._position < self._end:
            # A client makes these links again whenever it starts the task.  They lead to the
            # leader's files.
            for name in (INPUT, OUTPUT, SEALED_OUTPUT):
                if os.path.lexists(self._path(name)):
                    os.unlink(self._path(name))
            write_bytes(self._path(INPUT), self._inputs[self._position])
            started_at = time.monotonic()
            earlier_cpu_time = self._task.cpu_time()
            if self._fork_job(Timer(closing_time - started_at, self._close_while_running)):
                return True
            report = self._report(time.monotonic() - started_at, earlier_cpu_time)
            # In this order, no kill can leave one job's checkpoint to the next.
            is_clear = self._clear_slot()
            write_atomically(self._report_path(self._position), report.to_bytes())
            self._position += 1
            waiting_bytes += len(report.output)
            may_continue = is_clear and report.output and waiting_bytes < _MAX_WAITING_BYTES
            if self._is_closed or not may_continue:
                break
        if self._is_closed:
            self._upload(OUTCOME_FILES[1], self._read_reports(self._left_running()))
        else:
            self._upload(OUTCOME_FILES[0], self._read_reports(0))
        return False

    def _fork_job(self, timer: Timer | None = None) -> bool:
        """Return True in a child.  Otherwise wait for it, and exit unless its job has ended."""
        self._remove(JOB_FINISHED_FILE)
        status = task_system.start_and_wait_for_slave(timer.start if timer else lambda: None)
        if status is None:
            return True
        if timer:
            timer.cancel()
            timer.join()  # the next fork must find no other thread
        if status or not os.path.exists(self._path(JOB_FINISHED_FILE)):
            os._exit(max(status, 0))  # the client has stopped the task, or is to start it again
        return False

    def _report(self, elapsed: float, earlier_cpu_time: float) -> FollowerReport:
        cpu_time = self._task.cpu_time() - earlier_cpu_time
        return FollowerReport(
            self._position,
            Seal(self._task.end_of_stderr(), elapsed, cpu_time),
            _read_if_present(self._path(OUTPUT)),
            _read_if_present(self._path(TRICKLED_FILE)),
        )

    def _clear_slot(self) -> bool:
        """Remove what a job has left; return False if that is not possible."""
        first_names = os.fsdecode(read_bytes(self._path(_FIRST_NAMES))).split("/")
        kept = {*first_names, FOLLOWER_FILE, STDERR_FILE, TRICKLE_UP}
        try:
            for name in os.listdir(self._slot):
                if name not in kept and not name.startswith(("boinc_", _STATE_PREFIX)):
                    self._remove(name)
            os.truncate(self._path(STDERR_FILE), 0)
        except OSError:
            return False
        return True

    def _remove(self, name: str) -> None:
        path = self._path(name)
        if os.path.isdir(path) and not os.path.islink(path):
            rmtree(path)
        elif os.path.lexists(path):
            os.unlink(path)

    def _read_reports(self, first: int) -> list[bytes]:
        return [read_bytes(self._report_path(each)) for each in range(first, self._position)]

    def _close_while_running(self) -> None:
        if self._is_closed:
            return
        running = FollowerReport(self._position).to_bytes()
        self._upload(OUTCOME_FILES[0], [*self._read_reports(0), running])
        write_atomically(self._path(_LEFT_RUNNING), b"%d" % self._position)
        self._is_closed = True

    def _upload(self, name: str, reports: list[bytes]) -> None:
        data = pack(reports)
        if len(data) > self._max_file_size:  # the last job will be sent again, as a leader
            data = pack(reports[:-1])
        path = self._task.resolve(name)
        if not os.path.exists(path):  # after a restart, the client may be uploading it
            write_atomically(path, data)
        self._task.request_upload(name)

    def finish(self) -> NoReturn:
        write_bytes(self._path(FINISHED_FILE), b"0\n")
        os._exit(0)


def _read_if_present(path: str) -> bytes:
    try:
        return read_bytes(path)
    except FileNotFoundError:
        return b""
