"""BOINC's runtime interface for a slave, in pure Python: what libboinc_api does in C++.

A BOINC client starts a task in a *slot* directory and leaves there

* ``init_data.xml``, what the task may want to know about itself;
* for each input and output file a *soft link*: a small text file
  ``<soft_link>../../projects/X/job_1_in</soft_link>``, for the output, too;
* shared memory, on Linux and macOS the file ``boinc_mmap_file``: eight channels of 1,024 bytes,
  each one message and a flag that says whether it is unread.

The task tells its progress through the channel ``app_status`` and says that it is finished
by the file ``boinc_finish_called``, the very last thing it writes.  What the client sends
meanwhile (suspend, resume, quit, abort) is heard by :mod:`pyboinc.slave.client_orders`
(BOINC api/boinc_api.cpp, lib/app_ipc.cpp).  What differs between operating systems is in
:mod:`pyboinc.slave.posix` and :mod:`pyboinc.slave.windows`.
"""

from __future__ import annotations

import _thread
import os
import re
import sys
import time

from pyboinc.errors import SlaveError

if sys.platform == "win32":
    from pyboinc.slave import windows as system
else:
    from pyboinc.slave import posix as system

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from mmap import mmap
    from typing import NoReturn

INIT_DATA_FILE = "init_data.xml"
FINISHED_FILE = "boinc_finish_called"
TEMPORARY_EXIT_FILE = "boinc_temporary_exit"
LOCK_FILE = "boinc_lockfile"

EXIT_ABORTED = 194
"""The exit status of a task that the client has told to abort (``EXIT_ABORTED_BY_CLIENT``)."""

EXIT_TIME_EXCEEDED, EXIT_MEMORY_EXCEEDED = 197, 198
"""Exit statuses of a task that has exceeded a limit (``EXIT_TIME_LIMIT_EXCEEDED`` and so on)."""

EXIT_STATUS_PREFIX = "pyboinc: exit status"
"""What the last line of stderr begins with, before the number, if a slave has failed.

There is no such line if the status is 1, Python's own after an exception.
"""

SIGNAL_PREFIX = "pyboinc: ended by signal"
"""What that line begins with, before the number, if a signal has ended the slave's process."""

SLOT_TIMEOUT_SECONDS = 35.0
"""How long to wait for an earlier process of the task that is still in the slot."""

CHANNEL_SIZE = 1024
CHANNELS = (
    "process_control_request",
    "process_control_reply",
    "graphics_request",
    "graphics_reply",
    "heartbeat",
    "app_status",
    "trickle_up",
    "trickle_down",
)
"""The channels, in the order in which they lie in the shared memory."""

DEFAULT_CHECKPOINT_SECONDS = 300
"""The time between two checkpoints if the volunteer's preferences say 0, as in BOINC's API."""

_SOFT_LINK = re.compile(rb"\A\s*<soft_link>(.*?)</soft_link>")
_PROJECT_FILE = re.compile(rb"\.\./\.\./projects/(?!\.)[^/\\:\0]+/(?!\.\.?\Z)[^/\\:\0]+")


def resolve(name: str) -> str:
    """Return the path of the file that the client calls *name*: a soft link's target.

    The target is relative to where the link is.  For a file that is no soft link, or not there
    yet, it is *name* itself.

    A client makes soft links to files of the project only.  But a project's server may have
    an input file copied into the slot under any name, so one that is in the wrong hands could
    hand out its own "soft link", to a file of the volunteer's.  Raises
    :class:`~pyboinc.errors.SlaveError` for such a link.
    """
    try:
        with open(name, "rb") as file:
            link = _SOFT_LINK.match(file.read(2048))
    except OSError:
        return name
    if link is None:
        return name
    if not _PROJECT_FILE.fullmatch(link.group(1)):
        raise SlaveError(
            f"{os.path.basename(name)} is a soft link that no BOINC client makes: it leads to "
            f"{link.group(1)!r}, which is not in the project's directory"
        )
    return os.path.join(os.path.dirname(name), os.fsdecode(link.group(1)))


def supervise_child(slot: str) -> None:
    """Return in a child of this process, which is to run the slave in *slot*.

    This process itself waits for the child's end, tells the client of it, and ends.
    """
    task = Task(slot)
    status = system.run_child()
    if status is not None:
        os._exit(task.report_exit(status))


def _describe_exit(status: int) -> str:
    """Return how a slave has ended, as :mod:`pyboinc.backends.client_stderr` reads it."""
    if status < 0:
        return f"{SIGNAL_PREFIX} {-status}"
    if status > 0xFF:
        return f"ended by Windows: exception {status:#x}"
    return f"{EXIT_STATUS_PREFIX} {status}"


class InitData:
    """What the client tells a task about itself: fields of ``init_data.xml``, as text.

    ``init_data["wu_name"]`` is "" if there is no such field.
    """

    def __init__(self, text: str) -> None:
        # The user's own preferences are pasted in and may hold anything.
        self._text = re.sub(
            r"<project_preferences>.*</project_preferences>", "", text, flags=re.DOTALL
        )

    def __getitem__(self, field: str) -> str:
        match = re.search(f"<{re.escape(field)}>([^<]*)</{re.escape(field)}>", self._text)
        return match.group(1).strip() if match else ""

    def number(self, field: str) -> float:
        """Return *field* as a number; 0.0 if it is missing or not one."""
        try:
            return float(self[field])
        except ValueError:
            return 0.0


class Channels:
    """The shared memory between client and task; either side may look at any time."""

    def __init__(self, memory: mmap) -> None:
        self._memory = memory

    def send(self, channel: str, text: str, overwrite: bool = False) -> None:
        """Put *text* into *channel* if that is free, or if it is to *overwrite* what is there.

        The flag is set after the text is whole, because the client may look at any time.
        """
        start = CHANNELS.index(channel) * CHANNEL_SIZE
        data = text.encode()[: CHANNEL_SIZE - 2] + b"\0"
        if overwrite or not self._memory[start]:
            self._memory[start + 1 : start + 1 + len(data)] = data
            self._memory[start] = 1

    def receive(self, channel: str) -> str:
        """Take the message out of *channel*; return "" if there is none."""
        start = CHANNELS.index(channel) * CHANNEL_SIZE
        if not self._memory[start]:
            return ""
        text = self._memory[start + 1 : start + CHANNEL_SIZE].partition(b"\0")[0]
        self._memory[start] = 0
        return text.decode("utf-8", "replace")


class CriticalSection:
    """A lock for work that must not be interrupted: the client's orders wait while it is held.

    If the client is gone, a process that takes the lock ends at once.  It must not write into the
    slot any more, because the client may have started the task there again.
    """

    def __init__(self, task: Task) -> None:
        self._task = task
        self._lock = _thread.RLock()

    def __enter__(self) -> None:
        self._lock.acquire()
        if self._task.is_orphan():
            os._exit(0)

    def __exit__(self, *_: object) -> None:
        self._lock.release()


class Task:
    """This process as a task of the BOINC client whose slot is the directory *slot*.

    Its CPU time includes that of earlier processes of the task.  If this process *is_child* of the
    task, it reports nothing to the client.
    """

    def __init__(self, slot: str, is_child: bool = False) -> None:
        self.slot = slot
        self.read_init_data()
        self.critical = CriticalSection(self)
        self.fraction_done: float | None = None
        self.checkpoint_cpu_time = self.init_data.number("wu_cpu_time")
        self.process_group = system.ProcessGroup()
        self._earlier_cpu_time = self.checkpoint_cpu_time
        self._last_checkpoint = -float("inf")
        self._waiting_checkpoint: tuple[Callable[[], None], float] | None = None
        self._pid = None if is_child else os.getpid()
        self._parent_pid = system.parent_pid()
        self._memory_name = self.init_data["comm_obj_name"]
        size = len(CHANNELS) * CHANNEL_SIZE
        try:
            memory = system.shared_memory(slot, self._memory_name, size)
            self._channels: Channels | None = Channels(memory)
        except FileNotFoundError:  # without <api_version> progress can't be reported
            self._channels = None

    def read_init_data(self) -> None:
        """Read ``init_data.xml``, at the start and when the client says that it has changed."""
        path = os.path.join(self.slot, INIT_DATA_FILE)
        with open(path, encoding="utf-8", errors="replace") as file:
            self.init_data = InitData(file.read())

    def lock_slot(self) -> None:
        """Lock the slot; first wait until an earlier process of this task has left it.

        There may be one whose client was killed, and that has not noticed yet.  If it stays, this
        process ends, and the client starts it again later.
        """
        deadline = time.monotonic() + SLOT_TIMEOUT_SECONDS
        while True:
            try:
                system.lock(os.path.join(self.slot, LOCK_FILE))
                return
            except OSError:
                if time.monotonic() > deadline:
                    self.exit_temporarily(600, "another process of this task is still running")
                time.sleep(0.1)

    # -- what the task tells the client

    def cpu_time(self) -> float:
        """Return the CPU time of this task so far, including children that have ended."""
        return self._earlier_cpu_time + self.process_group.cpu_time()

    def resolve(self, name: str) -> str:
        """Return the real path of the task's file *name*; see :func:`resolve`."""
        return resolve(os.path.join(self.slot, name))

    def report_progress(self, fraction: float) -> None:
        """Tell the client that *fraction* of the work is done (0.0 to 1.0)."""
        self.fraction_done = fraction
        self.report_status()

    def report_status(self, overwrite: bool = False) -> None:
        """Tell the client how far the task is, if it has read what it was told before."""
        if self._channels is None or os.getpid() != self._pid:
            return
        # Always both times: the client takes a missing one as zero.  A fraction that is not
        # known yet is left out, or a task that was started again would seem to begin anew.
        text = (
            f"<current_cpu_time>{self.cpu_time():.9e}</current_cpu_time>\n"
            f"<checkpoint_cpu_time>{self.checkpoint_cpu_time:.9e}</checkpoint_cpu_time>\n"
        )
        if self.fraction_done is not None:
            text += f"<fraction_done>{self.fraction_done:.9e}</fraction_done>\n"
        self._channels.send("app_status", text, overwrite)

    def report_trickle_up(self) -> None:
        """Tell the client that there is a message to the project's server in the slot."""
        if self._channels is not None:
            self._channels.send("trickle_up", "<have_new_trickle_up/>\n", overwrite=True)

    # -- what the client tells the task

    def receive(self, channel: str) -> str:
        """Take the client's message out of *channel*; return "" if there is none."""
        return "" if self._channels is None else self._channels.receive(channel)

    def pause(self, seconds: float) -> None:
        """Let nothing of this task run for *seconds*, or until the client gives an order."""
        self.process_group.pause(seconds, self._memory_name, self._client_pid())

    def _client_pid(self) -> int:
        return int(self.init_data.number("client_pid"))

    def deadline(self) -> float:
        """Return when the project no longer waits for this task; infinity if that is not known.

        The client gives the task an earlier deadline.  It subtracts the time for which it keeps
        work in stock, at least three minutes, and, before BOINC 7, the time slice of a task.
        """
        computation_deadline = self.init_data.number("computation_deadline")
        if computation_deadline <= 0:
            return float("inf")
        stock = max(180.0, 86400 * self.init_data.number("work_buf_min_days"))
        is_old = self.init_data.number("major_version") < 7
        time_slice = 60 * self.init_data.number("cpu_scheduling_period_minutes") if is_old else 0.0
        return computation_deadline + stock + time_slice

    def memory_limit_message(self) -> str | None:
        """Return a message if the job takes more memory than it may.

        As in the emulator, processes that the slave has started count, too.
        """
        limit = self.init_data.number("rsc_memory_bound")
        used = system.memory_used() if limit > 0 else 0
        if used <= limit:
            return None
        return f"memory limit {limit / 1e6:.0f} MB reached (it used {used / 1e6:.0f} MB)"

    def is_orphan(self) -> bool:
        """Say whether the client, or the process that started this one, is gone."""
        if os.getpid() != self._pid:
            return False  # it is a child of the slave
        client = self._client_pid()
        return system.parent_pid() != self._parent_pid or (
            client > 0 and not system.is_alive(client)
        )

    # -- checkpoints

    def time_to_checkpoint(self) -> bool:
        """Say whether the volunteer's preferences allow a checkpoint now."""
        period = self.init_data.number("checkpoint_period")
        if self.init_data["checkpoint_period"] and period <= 0:
            period = DEFAULT_CHECKPOINT_SECONDS
        return time.monotonic() - self._last_checkpoint >= period

    def checkpoint(self, save: Callable[[], None]) -> None:
        """Have *save* write a checkpoint, now or when the volunteer's preferences allow it.

        A checkpoint that waits is written when the client tells the task to quit.  A later one
        takes its place.
        """
        with self.critical:
            self._waiting_checkpoint = save, self.cpu_time()
            if self.time_to_checkpoint():
                self.save_waiting_checkpoint()

    def save_waiting_checkpoint(self) -> None:
        """Write the checkpoint that is waiting, if there is one."""
        if self._waiting_checkpoint is not None:
            save, cpu_time = self._waiting_checkpoint
            self._waiting_checkpoint = None
            save()
            self._last_checkpoint = time.monotonic()
            # When this changes, the client knows that the task can be restarted from here.
            self.checkpoint_cpu_time = cpu_time
            self.report_status(overwrite=True)

    # -- the end

    def finish(self) -> None:
        """Tell the client that the output is complete; this process must end at once.

        It no longer obeys the client.
        """
        self.critical.__enter__()
        self.report_status(overwrite=True)
        self._write_file(FINISHED_FILE, "0\n")

    def report_exit(self, status: int) -> int:
        """Tell the client how the child that has run the slave has ended; return our exit status.

        *status* is the child's, or the number of a signal, below 0.  After errors a client keeps
        away from the project, for hours after several, and so from everybody's jobs.  So if the
        slave has failed, the client hears that all is done, only stderr says how, and the project's
        validator sees that there is no output.  If the project's template says that there must be
        one, the client itself calls that an error.
        """
        if status in (0, EXIT_ABORTED):
            return status  # it has told the client itself, or has obeyed it
        with self.critical:
            try:
                output = self.resolve("out")
                if os.path.exists(output):
                    os.unlink(output)
                if status != 1:
                    os.write(2, f"\n{_describe_exit(status)}\n".encode())
                self.finish()
            except (OSError, SlaveError):
                return status & 0xFF  # then the client has to be told
        return 0

    def exit_temporarily(self, seconds: int, reason: str) -> NoReturn:
        """End this process; the client starts the task again after so many *seconds*."""
        self._write_file(TEMPORARY_EXIT_FILE, f"{seconds}\n{reason}\n")
        os._exit(0)

    def _write_file(self, name: str, text: str) -> None:
        path = os.path.join(self.slot, name)
        try:
            with open(path, "w", encoding="ascii", errors="replace") as file:
                file.write(text)
        except OSError as error:
            raise SlaveError(
                f"can not tell the BOINC client that the task is finished: {path}: {error}"
            ) from error
