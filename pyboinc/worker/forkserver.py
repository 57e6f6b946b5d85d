"""The fork server: starts one *slave* (the process that runs a job) per order, and waits for it.

Forking gets slower as this process maps more memory, and afterwards each page that either side
writes costs a page fault: two microseconds, and a careless slave writes five hundred pages.  So
this process does as little as possible.  Its parent, the *keeper*, handles communication, limits
and *slots* (the jobs' working directories), and never forks again.

The server has already imported PyBOINC's slave-side code and the modules that slaves need.  It also
caches each program's compiled modules, which are the same for all of its jobs.

Before running the user's program, a slave only creates its own process group and closes the
server's descriptors.  The server talks to the keeper over three pipes: *orders* brings requests,
*pids* returns each slave's process ID, and *endings* returns its exit status.
"""

from __future__ import annotations

import gc
import importlib
import os
import signal
import sys
from functools import partial

from pyboinc import slave
from pyboinc.in_slave import IN_SLOT
from pyboinc.slave.emulated_instance import SEED_RECORDS, EmulatedInstance
from pyboinc.slave.program import Program
from pyboinc.slave.runner import run as run_slave
from pyboinc.slave.stdout import send_to_stderr
from pyboinc.worker import processes, slave_faults
from pyboinc.worker.framing import Receiver, pack
from pyboinc.worker.processes import LIFELINE
from pyboinc.worker.read_recorder import ReadRecorder
from pyboinc.worker.run_request import RunRequest

TYPE_CHECKING = False  # importing `typing` would slow down the start of each worker
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from types import ModuleType
    from typing import Any, NoReturn

MAX_SLOT_PATH_LENGTH = 70
"""The longest slot path in which ``multiprocessing`` can create its sockets.

The full path of a socket is limited to 107 characters.
"""

KEEPER_DIED_SIGNAL: int = signal.SIGRTMIN + 7 if processes.LINUX else 0
"""The signal that the fork server receives when the keeper dies; chosen to be otherwise unused."""


def main(orders: int, pids: int, endings: int, isolation: str, preload: Iterable[str]) -> None:
    """Run the fork server until the keeper closes the pipe *orders*, or dies.

    The first message on *endings* is the isolation actually used, "fork" or "spawn".  If importing
    the modules in *preload* starts threads, forking is unsafe, and each slave is spawned as a new
    interpreter instead.
    """
    processes.become_subreaper()
    processes.offer_to_oom_killer()
    _exit_with_keeper()
    modules_before = set(sys.modules)
    for name in filter(None, preload):
        try:
            importlib.import_module(name)
        except Exception:  # noqa: BLE001  # the slave that imports it will report the error
            pass
    if isolation == "fork" and processes.count_threads() > 1:
        isolation = "spawn"
    if isolation == "spawn" and not processes.LINUX:
        processes.watch_parent(os.getppid())
    preloaded = set(sys.modules) - modules_before
    starter: _ForkingStarter | _SpawningStarter
    starter = _ForkingStarter(preloaded) if isolation == "fork" else _SpawningStarter()
    os.write(endings, pack(isolation))
    _start_slaves(starter.start, orders, pids, endings)
    processes.kill_children()


def _start_slaves(
    start_slave: Callable[[RunRequest], int], orders: int, pids: int, endings: int
) -> None:
    """Start a slave for each order and report how it ended, until *orders* is closed."""
    receiver = Receiver()
    while data := os.read(orders, 1 << 16):
        for fields in receiver.unpack(data):
            request = RunRequest(**fields)
            _enter_slot(request.slot)
            pid = start_slave(request)
            os.write(pids, b"%d\n" % pid)
            if request.suspended:
                slave_faults.suspend(pid)
            _, status, usage = os.wait4(pid, 0)
            processes.kill_leftovers()
            os.write(endings, pack((status, usage.ru_maxrss)))


def _enter_slot(slot: str) -> None:
    """Change to *slot*, and point the environment that the slave will inherit at it."""
    os.chdir(slot)
    os.environ[IN_SLOT] = slot
    os.environ["HOME"] = f"{slot}/{slave.FILES_DIRECTORY}"
    if len(slot) > MAX_SLOT_PATH_LENGTH and processes.LINUX:
        os.environ["TMPDIR"] = f"/proc/{os.getpid()}/cwd"  # a short alias for the slot
    else:
        os.environ["TMPDIR"] = slot


def _exit_with_keeper() -> None:
    """Arrange for this process to kill its children and exit when the keeper dies (Linux)."""
    server, keeper = os.getpid(), os.getppid()

    def end_server(*_: object) -> None:
        if os.getpid() == server:  # forked slaves inherit this handler, and must ignore it
            processes.kill_children()
            os._exit(1)

    if processes.LINUX:
        signal.signal(KEEPER_DIED_SIGNAL, end_server)
        processes.die_with(keeper, KEEPER_DIED_SIGNAL)


class _ForkingStarter:
    """Starts slaves by forking this process, which has imported the *preloaded* modules."""

    def __init__(self, preloaded: set[str]) -> None:
        self._preloaded = preloaded
        self._hidden_modules: dict[str, ModuleType] = {}
        self._programs: dict[tuple[str, str], Program] = {}
        self._installed: Program | None = None
        self._resets = _resets_after_fork()
        processes.make_lifeline()
        send_to_stderr()

    def start(self, request: RunRequest) -> int:
        """Start a slave; return its process ID."""
        program = self._install(request)
        _begin_instance(program, request.slot, request.max_output)
        pid = os.fork()
        if pid == 0:
            _run_forked_slave(program, request, self._resets)
        processes.kill_with_writers(LIFELINE, group=pid)
        return pid

    def _install(self, request: RunRequest) -> Program:
        """Make the modules of the requested program importable, replacing the last program's."""
        key = request.program_folder, request.slave
        if self._installed is not None:
            if self._programs.get(key) is self._installed:
                return self._installed
            self._installed.uninstall()
            sys.modules.update(self._hidden_modules)
        is_new = key not in self._programs
        if is_new:
            self._programs[key] = Program(*key)
        program = self._installed = self._programs[key]
        self._hide_shadowing_modules(program)
        if _is_emulator_slot(request.slot):
            import pyboinc.slave.seeds  # noqa: F401  # once here, not in every slave
        if is_new:
            program.prepare()
        program.install()
        # Keep the slaves' garbage collectors off the pages that they share with this process.
        gc.collect()
        gc.freeze()
        return program

    def _hide_shadowing_modules(self, program: Program) -> None:
        """Remove preloaded modules that would shadow the user's modules of the same name."""
        shadowing = [name for name in self._preloaded if name.partition(".")[0] in program.specs]
        self._hidden_modules = {}
        for name in shadowing:
            module = sys.modules.pop(name, None)
            if module is not None:
                self._hidden_modules[name] = module


def _begin_instance(program: Program, slot: str, max_output: int) -> None:
    slave.set_current(EmulatedInstance(slot, program.classes, max_output))


def _run_forked_slave(
    program: Program, request: RunRequest, resets: Iterable[Callable[[], object]]
) -> NoReturn:
    """Run the slave in this newly forked process, then exit."""
    status = 1
    try:
        os.setpgid(0, 0)
        os.closerange(3, LIFELINE)
        for reset in resets:
            reset()
        status = _run(program, request.fault, request.salt)
    except BaseException as error:  # noqa: BLE001  # must never return to the server's loop
        sys.excepthook(type(error), error, error.__traceback__)
    finally:
        os._exit(status)


def _run(program: Program, fault: str | None, salt: int) -> int:
    """Run the slave, injecting *fault* if given, and record what it reads outside its slot."""
    instance = slave.current()
    is_pool_call = program.slave.endswith(".call.py")  # an Executor records its own reads
    records_reads = not is_pool_call and _is_emulator_slot(instance.slot)
    recorder = ReadRecorder(instance.slot) if records_reads else None
    status = slave_faults.run(partial(run_slave, program), fault, salt)
    if recorder is not None:
        recorder.finish(instance.input_if_read())
    return status


def _is_emulator_slot(slot: str) -> bool:
    return os.path.exists(f"{slot}/../../{SEED_RECORDS}")


def _resets_after_fork() -> list[Callable[[], object]]:
    """Return functions that give a forked slave its own random numbers and temporary folder.

    The ``random`` module reseeds itself after a fork; NumPy's global generator does not.
    """
    numpy_random: Any = sys.modules.get("numpy.random")
    tempfile: Any = sys.modules.get("tempfile")
    resets: list[Callable[[], object]] = []
    if numpy_random is not None:
        resets.append(numpy_random.seed)
    if tempfile is not None:
        resets.append(lambda: setattr(tempfile, "tempdir", None))
    return resets


class _SpawningStarter:
    """Starts each slave as a fresh interpreter, with the same options as this one."""

    def __init__(self) -> None:
        # orig_argv is sys.argv preceded by the interpreter and its options.
        interpreter_with_options = sys.orig_argv[: -len(sys.argv)]
        boot, root = sys.argv[:2]
        self._command = [*interpreter_with_options, boot, root, "slave", str(os.getpid())]

    def start(self, request: RunRequest) -> int:
        """Start a slave; return its process ID."""
        arguments = [request.slot, request.program_folder, request.slave]
        arguments += [str(request.max_output), request.fault or "", str(request.salt)]
        return os.posix_spawn(sys.executable, [*self._command, *arguments], os.environ, setpgroup=0)


def run_spawned_slave(arguments: list[str]) -> int:
    """Run a slave in this fresh interpreter; return its exit status.

    *arguments* is the command line built by :class:`_SpawningStarter`.
    """
    server, slot, directory, name, max_output, fault, salt = arguments
    processes.die_with(int(server), signal.SIGKILL)
    if not processes.LINUX:
        processes.watch_parent(int(server))
    program = Program(directory, name)
    program.install()
    _begin_instance(program, slot, int(max_output))
    send_to_stderr()
    return _run(program, fault, int(salt))
