"""The API of a slave program: input, output, progress and checkpoints.

A *slave* is the user's program that computes one job; the *master* is the program that submits the
jobs.  Each slave has its own directory, BOINC's *slot*.  It reads its input from the file ``in``
there and writes its output to ``out``.  It needs nothing else, so the same program runs under a
BOINC client, in the local emulator, or by hand in any directory with an ``in`` file.  Its working
directory is a subdirectory of the slot, so its own files can not clash with BOINC's.

Under a client, ``in`` and ``out`` are BOINC soft links (text files that name the real file), and
progress is reported through :mod:`pyboinc.slave.boinc_api`, which is not imported otherwise.

This package runs on volunteers' computers, so it needs only Python 3.8 and its standard library.
Modules that few jobs need are imported inside functions, to keep start-up fast.
"""

from __future__ import annotations

import os
import sys
import time

from pyboinc import codec
from pyboinc.codec.class_checks import loaded
from pyboinc.codec.registry import is_trusted, shape_of_result
from pyboinc.codec.shapes import Refused, shape_of
from pyboinc.errors import EncodeError, RejectedResult, SlaveError
from pyboinc.in_slave import IN_SLOT

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than all of this
    from collections.abc import Callable, Iterable
    from typing import Any

    from pyboinc.codec.shapes import Shape
    from pyboinc.slave.boinc_api import Task

INPUT = "in"
OUTPUT = "out"
CHECKPOINT = "checkpoint"
FRACTION_DONE = "fraction_done"
OUTPUT_TOO_BIG = "output_too_big"
"""The marker file that tells the emulator that the output exceeded the size limit."""

SEED_NOTES = "seeds"
"""The file, two levels above a slot, in which the first local slaves record their random seeds."""

VARIABLE_NOTES = "variables"
"""The file next to `SEED_NOTES` in which the first local slave records its module variables."""

READ_BY_SLAVES = "read_by_slaves"
"""The folder in ``.pyboinc`` in which local slaves record which of the user's files they read."""

_MAX_SEED_NOTES_BYTES = 1024
_ONLY_IF_EMPTY = 1  # as a size limit for notes

FILES_FOLDER = "files"
"""The slave's working directory within the slot, separate from BOINC's own files."""

TRICKLE_UP = "trickle_up.xml"
MAX_TRICKLE_BYTES = 8192
MAX_OUTPUT = 64_000_000
"""The default size limit of an encoded output, in bytes."""

PROGRESS_PERIOD_SECONDS = 0.5
"""The minimum interval between progress reports, since a slave may report from an inner loop."""

MASTER_MARK = "_begins_a_master"
"""The attribute set on a module that called ``pyboinc_master`` while the slave imported it."""


class Classes(codec.Registry):
    """A codec registry that allows the classes defined in the slave's own *modules*.

    A module is imported only when a value refers to one of its classes.  With *trusted*, the
    ``__setstate__`` of every class may run.
    """

    def __init__(self, modules: Iterable[str], trusted: bool = False) -> None:
        super().__init__({})
        self._all_trusted = trusted
        self.modules = frozenset(modules)
        self._module_to_import: str | None = None

    def decode(self, data: bytes, budget: codec.Budget = codec.DEFAULT) -> Any:
        """Decode *data*, importing the modules whose classes it refers to.

        Each import happens between two decoding attempts, so that an error in the user's module is
        not mistaken for bad data.
        """
        for _ in self.modules:  # each failed attempt imports one of them
            self._module_to_import = None
            try:
                return codec.decode(data, self, budget)
            except RejectedResult:
                if self._module_to_import is None:
                    raise
            __import__(self._module_to_import)
        return codec.decode(data, self, budget)

    def for_object(self, value: Any) -> Classes | None:
        """Return this registry if it knows the class of *value*, otherwise None."""
        cls = type(value)
        is_known = cls in self.by_class or self.shape(cls.__module__, cls.__qualname__)
        return self if is_known else None

    def find_shape(self, module: str, name: str) -> Shape | None:
        """Return the `Shape` that rebuilds the class *name* of *module*; None if it is unknown."""
        if module not in self.modules:
            return super().find_shape(module, name) or shape_of_result(module, name)
        if module not in sys.modules:
            self._module_to_import = module
            return None
        cls = loaded(module, name)
        if not isinstance(cls, type):
            return None
        defined_as = cls.__module__, cls.__qualname__
        if defined_as != (module, name):  # the class has moved, and this name is an alias
            return self.shape(*defined_as) if loaded(*defined_as) is cls else None
        if hasattr(sys.modules[module], MASTER_MARK):
            # To decode such an output, the master would have to import its own program again.
            reason = f"class {name} is defined in the master's program ({module})"
            return Refused(cls, f"{reason}; move it to app_types.py")
        return shape_of(cls, self._all_trusted or is_trusted(cls))


class Instance:
    """One execution of a job (a BOINC *instance*), as seen by the process that computes it.

    ``slot`` is its directory, and ``files`` the slave's working directory inside it.  ``classes``
    are the classes allowed in its input.  ``task`` is the connection to a BOINC client, or None.
    ``max_output`` is in bytes.  Two hooks serve fault injection: ``on_input_read`` is called after
    the input is read, and ``alter_output`` may replace the output before it is encoded.
    """

    def __init__(self, slot: str, classes: Classes, task: Task | None = None) -> None:
        self.slot = slot
        self.files = self._path_in_slot(FILES_FOLDER)
        self.classes = classes
        self.task = task
        # A client knows its project's size limit, and reports an oversized output itself.
        self.max_output = MAX_OUTPUT if task is None else sys.maxsize
        self.on_input_read: Callable[[], None] | None = None
        self.alter_output: Callable[[Any], Any] | None = None
        self.has_returned = False
        self.writes_notes = True
        """Whether to record seeds and variables, of which a master warns (see SEED_NOTES)."""
        self._input: Any = None
        self._has_input = False
        self._next_report = 0.0
        self._first_report: tuple[float, float] | None = None  # (time, fraction done)

    def _path_in_slot(self, name: str) -> str:
        return self.slot + "/" + name

    def get_input(self) -> Any:
        """Return the input object, which is read and decoded on the first call."""
        if not self._has_input:
            self._input = self.classes.decode(self._read_input())
            self._has_input = True
            if self.task is None:
                self._write_notes(VARIABLE_NOTES, _ONLY_IF_EMPTY, self._write_variables)
        if self.on_input_read is not None:
            on_input_read, self.on_input_read = self.on_input_read, None
            on_input_read()
        return self._input

    def input_if_read(self) -> Any:
        """Return the input object, or None if the slave has not asked for it."""
        return self._input

    def _read_input(self) -> bytes:
        path = self._path_in_slot(INPUT) if self.task is None else self.task.resolve(INPUT)
        try:
            return read(path)
        except FileNotFoundError:
            from pyboinc.slave.remedies import why_no_input

            raise SlaveError(
                f"there is no input here: no file {INPUT!r} in {self.slot}; {why_no_input()}"
            ) from None

    def return_output(self, output: Any) -> None:
        """Encode *output* and write the output file; see :func:`pyboinc_return_output`."""
        if self.has_returned:
            raise SlaveError(
                "pyboinc_return_output was called a second time; a job has one output: "
                "put all that you want to return into one object"
            )
        if self.alter_output is not None:
            output = self.alter_output(output)
        self._write_output(self._encode_output(output))
        self.has_returned = True

    def _encode_output(self, output: Any) -> bytes:
        classes = self.classes.for_object(output)
        try:  # sets are sorted, because validators compare the bytes
            data = codec.encode(output, "output", classes, in_order=True)
        except EncodeError:  # retry without a size limit; the check below has a better message
            unlimited = codec.Budget(bytes=sys.maxsize)
            data = codec.encode(output, "output", classes, unlimited, in_order=True)
        if len(data) > self.max_output:
            write(self._path_in_slot(OUTPUT_TOO_BIG), b"%d" % len(data))
            raise SlaveError(
                f"the output has {len(data)} bytes; the limit is {self.max_output}: return less, "
                "or let the master raise the limit (max_output)"
            )
        return data

    def _write_output(self, data: bytes) -> None:
        # A slower atomic write is unnecessary: the file is used only after a successful exit.
        if self.task is not None:
            with self.task.critical:
                write(self.task.resolve(OUTPUT), data)
            return
        self._write_notes(SEED_NOTES, _MAX_SEED_NOTES_BYTES, self._write_seeds)
        path = self._path_in_slot(OUTPUT)
        try:
            write(path, data)
        except OSError:
            if os.path.exists(path):
                os.unlink(path)  # incomplete, and the slave may catch the error and exit with 0
            raise

    def _write_notes(self, name: str, max_bytes: int, write_to: Callable[[int], None]) -> None:
        """Open the file *name* for *write_to*, if it exists and is smaller than *max_bytes*."""
        if not self.writes_notes:
            return
        try:
            descriptor = os.open(f"{self.slot}/../../{name}", os.O_WRONLY | os.O_APPEND)
        except OSError:
            return
        try:
            if os.fstat(descriptor).st_size < max_bytes:
                write_to(descriptor)
        finally:
            os.close(descriptor)

    def _write_seeds(self, descriptor: int) -> None:
        from pyboinc.slave.seeds import write_seeds

        write_seeds(descriptor, self._read_input())

    def _write_variables(self, descriptor: int) -> None:
        from pyboinc.slave.module_variables import write_variables

        write_variables(descriptor, MASTER_MARK)

    def fraction_done(self, fraction: float) -> None:
        """Report progress; see :func:`pyboinc_fraction_done`."""
        if not fraction >= 0.0:  # also NaN
            raise SlaveError(
                f"pyboinc_fraction_done({fraction!r}): a number between 0 and 1 is wanted"
            )
        now = time.monotonic()
        if now < self._next_report:
            return
        self._next_report = now + PROGRESS_PERIOD_SECONDS
        fraction = min(fraction, 1.0)
        if self.task is not None:
            self.task.report_progress(fraction)
            return
        # Measure from the first report, which after a restart may include earlier work.
        if self._first_report is None:
            self._first_report = now, fraction
        start, done_at_start = self._first_report
        rate = max(0.0, fraction - done_at_start) / (now - start) if now > start else 0.0
        write_atomically(self._path_in_slot(FRACTION_DONE), b"%.6f %.9f\n" % (fraction, rate))

    def save_checkpoint(self, state: Any) -> None:
        """Save *state*; see :func:`pyboinc_save_checkpoint`."""
        data = codec.encode(state, "checkpoint", self._checkpoint_classes())
        checkpoint = _checkpoint_header(data) + b"\n" + data
        path = self._path_in_slot(CHECKPOINT)
        if self.task is None:
            write_atomically(path, checkpoint)
        else:
            self.task.checkpoint(lambda: write_atomically(path, checkpoint))

    def send_trickle_up(self, text: str) -> None:
        """Send *text* to the project; see :func:`pyboinc_send_trickle_up`."""
        data = str(text).encode("utf-8", "replace")
        if len(data) > MAX_TRICKLE_BYTES:
            raise SlaveError(
                f"pyboinc_send_trickle_up: {len(data)} bytes; {MAX_TRICKLE_BYTES} are the most, "
                "for a few words: results are returned"
            )
        # Escape the text: the client embeds it verbatim in a request that the server parses as XML.
        for character, entity in ((b"&", b"&amp;"), (b"<", b"&lt;"), (b">", b"&gt;")):
            data = data.replace(character, entity)
        data = b"<variety>pyboinc</variety>\n" + data
        if self.task is None:
            write_atomically(self._path_in_slot(TRICKLE_UP), data)
        else:
            with self.task.critical:
                write(self._path_in_slot(TRICKLE_UP), data)
                self.task.report_trickle_up()

    def _checkpoint_classes(self) -> Classes:
        """Return the classes allowed in a checkpoint, which include those of ``__main__``."""
        return Classes({*self.classes.modules, "__main__"})

    def load_checkpoint(self) -> Any:
        """Return the saved state or None; see :func:`pyboinc_load_checkpoint`."""
        try:
            header, _, data = read(self._path_in_slot(CHECKPOINT)).partition(b"\n")
        except FileNotFoundError:
            return None
        if header != _checkpoint_header(data):
            return None
        try:
            return self._checkpoint_classes().decode(data)
        except RejectedResult:
            return None


def _checkpoint_header(data: bytes) -> bytes:
    """Return the header line for checkpoint *data*, with a checksum to detect a torn write."""
    from zlib import crc32

    return b"PyBOINC checkpoint 1 %08x" % crc32(data)


_instance: Instance | None = None


def begin(instance: Instance) -> None:
    """Make *instance* the current one.  The caller is responsible for finishing its task."""
    global _instance
    _instance = instance


def current() -> Instance:
    """Return the instance that this process computes.

    If the program was started by hand, the first call creates the instance.  Its slot is that of
    the parent slave, if there is one, or else the current directory.  Its classes come from the
    modules next to the program.
    """
    if _instance is None:
        slot = os.environ.get(IN_SLOT) or os.getcwd()
        task = connect_to_client(slot)
        if task is not None:
            import atexit

            atexit.register(_finish_task)
        begin(Instance(slot, Classes(_modules_beside_program()), task))
    return _instance  # type: ignore[return-value]  # begin() has set it


def connect_to_client(slot: str) -> Task | None:
    """Connect to the BOINC client that started this process; return None if there is none.

    This locks the slot and starts a thread that handles the client's suspend and quit requests.
    """
    if not os.path.exists(slot + "/init_data.xml"):
        return None
    from pyboinc.slave.boinc_api import Task
    from pyboinc.slave.client_orders import Watcher

    task = Task(slot)
    task.lock_slot()
    Watcher(task).start()
    return task


def _finish_task() -> None:
    """Tell the client that the task has finished, provided that it returned an output."""
    instance = current()
    if instance.has_returned and instance.task is not None:
        instance.task.finish()


def pyboinc_get_input() -> Any:
    """Return the input object that the master passed to ``pyboinc_call``.

    Repeated calls return the same object.  Raises :class:`~pyboinc.errors.SlaveError` if there is
    no input file, and :class:`~pyboinc.errors.RejectedResult` if the file can not be decoded.
    """
    return current().get_input()


def pyboinc_return_output(output: Any) -> None:
    """Return *output* to the master.  A slave must call this exactly once.

    The output's class must be defined in a module that the master can import (``app_types.py``),
    not in the slave program itself.  The slave may continue afterwards, for example to clean up,
    but the output is used only if the slave then exits without an error.

    Raises :class:`~pyboinc.errors.EncodeError` if the output can not be serialised, and
    :class:`~pyboinc.errors.SlaveError` if it is too large or an output was already returned.
    """
    current().return_output(output)


def pyboinc_fraction_done(fraction: float) -> None:
    """Report how much of the job is done, from 0.0 to 1.0; cheap enough for an inner loop.

    Raises :class:`~pyboinc.errors.SlaveError` for a negative number or NaN; more than 1.0
    counts as 1.0.
    """
    current().fraction_done(fraction)


def pyboinc_save_checkpoint(state: Any) -> None:
    """Save *state*, so that the job can resume from it after a restart.

    *state* may be any value that is allowed as an output.  It atomically replaces the previous
    checkpoint.  Volunteers limit how often the disk is written; a checkpoint that comes too early
    is held in memory, and written if the task is told to quit.
    """
    current().save_checkpoint(state)


def pyboinc_send_trickle_up(text: str) -> None:
    """Send a short status *text* to the project while the job is still running.

    The volunteer's client contacts the server to deliver it, and delivers only the latest text
    since its previous contact.  Call this every few minutes, not in an inner loop.
    Raises :class:`~pyboinc.errors.SlaveError` for more than 8192 bytes.
    """
    current().send_trickle_up(text)


def pyboinc_load_checkpoint() -> Any:
    """Return the last saved state; None if there is no checkpoint or it is damaged."""
    return current().load_checkpoint()


def _modules_beside_program() -> list[str]:
    """Return the names of the modules in the folder of the program."""
    directory = sys.path[0] or "."
    names = sorted(os.listdir(directory)) if os.path.isdir(directory) else []
    stems = [name[: -len(".py")] for name in names if name.endswith(".py")]
    return [stem for stem in stems if stem.isidentifier()]


def read(path: str) -> bytes:
    """Return the content of the file *path*."""
    with open(path, "rb") as file:
        return file.read()


def write(path: str, data: bytes) -> None:
    """Write *data* to the file *path*, replacing its content."""
    with open(path, "wb") as file:
        file.write(data)


def write_atomically(path: str, data: bytes) -> None:
    """Write the file *path* so that a crash of this process never leaves it half written."""
    write(path + ".tmp", data)
    os.replace(path + ".tmp", path)
