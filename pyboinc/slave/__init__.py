"""The functions that a slave program calls: for its input, output, progress and checkpoints.

A slave has a directory of its own (BOINC's *slot*).  It reads its encoded input from the file
``in`` there, and writes its encoded output to ``out``.  It needs nothing else, so the same program
runs under a BOINC client on a volunteer's computer, in the local emulator, and by hand in any
directory with an ``in`` file.  Its working directory is a folder of the slot, where its own files
may have any names.

Under a client ``in`` and ``out`` are BOINC's soft links (small text files that name the
real file), and progress goes to the client through :mod:`pyboinc.slave.boinc_api`.  Elsewhere
that module is not even imported.

All of this package travels to volunteers: it uses only the standard library, and Python 3.8.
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
"""The file that tells the emulator's worker that the output was too large to be written."""

SEED_NOTES = "seeds"
"""The file in which the first slaves on this computer note the seeds of their random numbers.

It is beside the folder with all slots.
"""

VARIABLE_NOTES = "variables"
"""The file beside it in which the first of them writes what its modules have."""

READ_BY_SLAVES = "read_by_slaves"
"""The folder in ``.pyboinc`` where they all record the user's files that they read."""

_MAX_SEED_NOTES_BYTES = 1024

FILES_FOLDER = "files"
"""The folder of a slot that is the slave's working directory; BOINC's own files are not there."""

TRICKLE_UP = "trickle_up.xml"
MAX_TRICKLE_BYTES = 8192
MAX_OUTPUT = 64_000_000
"""How many bytes an encoded output may have unless the master says otherwise."""

PROGRESS_PERIOD_SECONDS = 0.5
"""Progress is reported less often than the slave does, which may be in its inner loop."""

MASTER_MARK = "_begins_a_master"
"""An attribute of modules that have called ``pyboinc_master`` when the slave imported them."""


class Classes(codec.Registry):
    """The classes of the slave's own *modules*.

    A module is imported only when a value names one of its classes.  If classes are *trusted*,
    their ``__setstate__`` is called.
    """

    def __init__(self, modules: Iterable[str], trusted: bool = False) -> None:
        super().__init__({})
        self._all_trusted = trusted
        self.modules = frozenset(modules)
        self._module_to_import = ""

    def decode(self, data: bytes, budget: codec.Budget = codec.DEFAULT) -> Any:
        """Return the value in *data*, and import the modules whose classes it names.

        They are imported between two attempts to decode it, so that an error in the user's module
        does not look like bad data.
        """
        for _ in self.modules:
            self._module_to_import = ""
            try:
                return codec.decode(data, self, budget)
            except RejectedResult:
                if not self._module_to_import:
                    raise
            __import__(self._module_to_import)
        return codec.decode(data, self, budget)

    def for_object(self, value: Any) -> Classes | None:
        """Return this registry if it has the class of *value*; None for built-in types."""
        cls = type(value)
        is_known = cls in self.by_class or self.shape(cls.__module__, cls.__qualname__)
        return self if is_known else None

    def find_shape(self, module: str, name: str) -> Shape | None:
        """Return how to rebuild the class *name* of *module*, None if it is not one of these."""
        if module not in self.modules:
            return super().find_shape(module, name) or shape_of_result(module, name)
        if module not in sys.modules:
            self._module_to_import = module
            return None
        cls = loaded(module, name)
        if not isinstance(cls, type):
            return None
        defined_as = cls.__module__, cls.__qualname__
        if defined_as != (module, name):  # it was moved, and can still be imported from there
            return self.shape(*defined_as) if loaded(*defined_as) is cls else None
        if hasattr(sys.modules[module], MASTER_MARK):
            # To read such an output the master would have to run its own program once more.
            reason = f"class {name} is defined in the master's program ({module})"
            return Refused(cls, f"{reason}; move it to app_types.py")
        return shape_of(cls, self._all_trusted or is_trusted(cls))


class Instance:
    """The instance of a job that this process computes.

    ``slot`` is its directory, and ``files`` the slave's working directory in it.  ``classes`` are
    those that its input may hold.  ``task`` is the connection with a BOINC client, or None.
    ``max_output`` is in bytes.  Injected faults use ``on_input_read``, which is called after the
    input was read, and ``alter_output``, which gets the output before it is encoded.
    """

    def __init__(self, slot: str, classes: Classes, task: Task | None = None) -> None:
        self.slot = slot
        self.files = self._path_in_slot(FILES_FOLDER)
        self.classes = classes
        self.task = task
        # A client knows how much its project takes, and reports an output that is larger.
        self.max_output = MAX_OUTPUT if task is None else sys.maxsize
        self.on_input_read: Callable[[], None] | None = None
        self.alter_output: Callable[[Any], Any] | None = None
        self.has_returned = False
        self._input: Any = None
        self._has_input = False
        self._next_report = 0.0
        self._first_report: tuple[float, float] | None = None

    def _path_in_slot(self, name: str) -> str:
        return self.slot + "/" + name

    def get_input(self) -> Any:
        """Return the input object; read and decoded once."""
        if not self._has_input:
            self._input = self.classes.decode(self._read_input())
            self._has_input = True
            if self.task is None:
                self._write_notes(VARIABLE_NOTES, 1, self._write_variables)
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
        """Encode *output* and put it into place; see :func:`pyboinc_return_output`."""
        if self.has_returned:
            raise SlaveError(
                "pyboinc_return_output was called a second time; a job has one output: "
                "put all that you want to return into one object"
            )
        if self.alter_output is not None:
            output = self.alter_output(output)
        classes = self.classes.for_object(output)
        try:  # in order: validators compare bytes
            data = codec.encode(output, "output", classes, in_order=True)
        except EncodeError:  # if it is just too large, the limit on outputs tells
            unlimited = codec.Budget(bytes=sys.maxsize)
            data = codec.encode(output, "output", classes, unlimited, in_order=True)
        if len(data) > self.max_output:
            write(self._path_in_slot(OUTPUT_TOO_BIG), b"%d" % len(data))
            raise SlaveError(
                f"the output has {len(data)} bytes; the limit is {self.max_output}: return less, "
                "or let the master raise the limit (max_output)"
            )
        if self.task is None:
            self._write_notes(SEED_NOTES, _MAX_SEED_NOTES_BYTES, self._write_seeds)
            # Not atomically, which would take longer: it counts only if this process ends well.
            name = self._path_in_slot(OUTPUT)
            try:
                write(name, data)
            except OSError:
                if os.path.exists(name):
                    os.unlink(name)  # half of it: a slave that catches this may yet end well
                raise
        else:
            # Written in place: the client takes the file when the task says it has finished.
            with self.task.critical:
                write(self.task.resolve(OUTPUT), data)
        self.has_returned = True

    def _write_notes(self, name: str, max_bytes: int, write_to: Callable[[int], None]) -> None:
        """Call *write_to* with the open file *name*, if this is one of the first jobs here."""
        try:
            notes = os.open(f"{self.slot}/../../{name}", os.O_WRONLY | os.O_APPEND)
        except OSError:
            return
        try:
            if os.fstat(notes).st_size < max_bytes:
                write_to(notes)
        finally:
            os.close(notes)

    def _write_seeds(self, notes: int) -> None:
        from pyboinc.slave.seeds import note_seeds

        note_seeds(notes, self._read_input())

    def _write_variables(self, notes: int) -> None:
        from pyboinc.slave.module_variables import write_variables

        write_variables(notes, MASTER_MARK)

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
        # After a restart the first report may be of what an earlier process has done.
        began, done_before = self._first_report = self._first_report or (now, fraction)
        pace = max(0.0, fraction - done_before) / (now - began) if now > began else 0.0
        write_atomically(self._path_in_slot(FRACTION_DONE), b"%.6f %.9f\n" % (fraction, pace))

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
        # Clients paste it into their request, and servers read it as XML.
        for character, name in ((b"&", b"&amp;"), (b"<", b"&lt;"), (b">", b"&gt;")):
            data = data.replace(character, name)
        data = b"<variety>pyboinc</variety>\n" + data
        if self.task is None:
            write_atomically(self._path_in_slot(TRICKLE_UP), data)
        else:
            with self.task.critical:
                write(self._path_in_slot(TRICKLE_UP), data)
                self.task.report_trickle_up()

    def _checkpoint_classes(self) -> Classes:
        """Return the classes that a checkpoint may hold; these include the program's own."""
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
    """Return the first line of the checkpoint *data*, by whose checksum a torn one is known."""
    from zlib import crc32

    return b"PyBOINC checkpoint 1 %08x" % crc32(data)


_instance: Instance | None = None


def begin(instance: Instance) -> None:
    """Make *instance* the current one; the caller has to finish its task in the end."""
    global _instance
    _instance = instance


def current() -> Instance:
    """Return the instance that this process computes.

    A program that was started by hand begins it here.  The slot is that of the slave which has
    started the program, or else the current directory, and the modules are those beside the
    program.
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
    """Return the connection to the BOINC client that has started this process; None if none has.

    From now on the process does what the client says.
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
    """Tell the client that the task has finished, if there was an output."""
    instance = current()
    if instance.has_returned and instance.task is not None:
        instance.task.finish()


def pyboinc_get_input() -> Any:
    """Return the input object that the master gave to ``pyboinc_call``.

    Called again, it returns the same object.  Raises
    :class:`~pyboinc.errors.SlaveError` if there is no input here, and
    :class:`~pyboinc.errors.RejectedResult` if it is not what a master wrote.
    """
    return current().get_input()


def pyboinc_return_output(output: Any) -> None:
    """Return *output* to the master; a slave does this once.

    Its class must be defined in a module that the master can import (``app_types.py``), not
    in the slave program itself.  The slave may go on afterwards, to clean up; what it
    returned counts only if it then ends without an error.

    Raises :class:`~pyboinc.errors.EncodeError` for what can not travel, and
    :class:`~pyboinc.errors.SlaveError` if it is too big or the second output.
    """
    current().return_output(output)


def pyboinc_fraction_done(fraction: float) -> None:
    """Say how much of the job is done, from 0.0 to 1.0; cheap enough for an inner loop.

    Raises :class:`~pyboinc.errors.SlaveError` for a negative number or NaN; more than 1.0
    counts as 1.0.
    """
    current().fraction_done(fraction)


def pyboinc_save_checkpoint(state: Any) -> None:
    """Save *state*, so that this job goes on from here when the computer is restarted.

    *state* may be anything that an output may be.  It replaces the state saved before, whole
    or not at all.  A volunteer says how often the disk may be used: what comes sooner waits
    in memory, and is written when the task is told to quit.
    """
    current().save_checkpoint(state)


def pyboinc_send_trickle_up(text: str) -> None:
    """Send *text* to the project while the job goes on: a few words, now and then.

    The volunteer's client contacts the server for it, and brings only the last text since it did
    so before: so send something every few minutes, not in an inner loop.
    Raises :class:`~pyboinc.errors.SlaveError` for more than 8192 bytes.
    """
    current().send_trickle_up(text)


def pyboinc_load_checkpoint() -> Any:
    """Return the state saved last, or None: at a job's first start, or if it is damaged."""
    return current().load_checkpoint()


def _modules_beside_program() -> list[str]:
    """Return the names of the modules in the folder of the program."""
    directory = sys.path[0] or "."
    names = sorted(os.listdir(directory)) if os.path.isdir(directory) else []
    return [name[:-3] for name in names if name.endswith(".py") and name[:-3].isidentifier()]


def read(path: str) -> bytes:
    """Return the content of the file *path*."""
    with open(path, "rb") as file:
        return file.read()


def write(path: str, data: bytes) -> None:
    """Write *data* to the file *path*, in place of what it held."""
    with open(path, "wb") as file:
        file.write(data)


def write_atomically(path: str, data: bytes) -> None:
    """Write the file *path* so that it is complete, or not there, after a crash of this process."""
    write(path + ".tmp", data)
    os.replace(path + ".tmp", path)
