"""Makes a forked process behave like a Python interpreter that a shell has just started.

Start-up and imports take most of the time of a short run, and the tests run thousands of masters.
``starter.py`` therefore forks them from a "warm" process, one that has imported everything already.
A project's server is in turn forked from the master.

Everything else is as it is for a user: a separate process group, real signals, a program run from
its file as ``__main__``, its arguments, environment and standard streams, and Python's exit
sequence.
"""

from __future__ import annotations

import atexit
import builtins
import fcntl
import gc
import io
import json
import marshal
import os
import posix
import re
import runpy
import signal
import subprocess
import sys
import tempfile
import threading
import traceback
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import IO, Any, NoReturn

from boinc_project.pauses import shorten_pauses
from fakes import quick_keys
from source import SUPPORT, TESTS

from launching import forking
from pyboinc.slave_detection import USERS_PATH
from pyboinc.system.polling import wait_readable

HOOKS = SUPPORT / "crash_hook"
KEEPERS = Path(__file__).parent / "keepers.py"
HELPERS = "-c", "import sys; exec(open(sys.argv[1]).read())", str(KEEPERS.with_name("helpers.py"))

OWN = re.compile(
    r"(PYBOINC_(?!TEST_(TRACER|CLOCK))|PYTEST_|KMP_"
    r"|(PATH|TMPDIR|PYTHONDONTWRITEBYTECODE|PHASES|TIMELINE|FIRST|COUNT|OTHER|RATE|SCALE"
    r"|NUMBERS|END|COLOUR|SEED|METAL|ELSEWHERE|BOINC_KILL|AS_RELEASED|ACTIVATED"
    r"|NOTES|ONLY_HERE|UP_TO|SETTLED|SIGNS|SIZE_.|DB_PASSWORD|WINDOWID|TERM_PROGRAM"
    r"|XDG_CONFIG_HOME|UV_PYTHON_INSTALL_MIRROR)$)"
)
"""Matches the variables that do not affect Python's start-up, and so may differ in a fork.

joblib and scikit-learn set the KMP_ variables on import.  Most names that are listed in full are
used by programs in tests.  Add a new one, or each run with it takes several times as long.
"""

WARM = (
    "shipping.archive.packing backends.boinc.backend backends.local server.emulated.server "
    "cli.cancel cli.clean cli.config cli.doctor cli.errors "
    "cli.init cli.replay.job_replay cli.rerun cli.run cli.status master.exits "
    "pools.dispatch.host_route pools.dispatch.session master.functions master.phases "
    "slave.volunteer worker.worker "
    "master.reporting.progress master.reporting.terminal_bar server.serve.server"
)
"""Modules of pyboinc that a master or a command imports when it needs them."""

SERVERS = ("pyboinc.server.emulated.server", "pyboinc.server.serve.server")
"""The servers that a forked master forks, rather than starts."""

_search_path: list[str] = []
_old_streams: list[object] = []
_warm_modules: set[str] = set()


def make_ready() -> None:
    """Prepare this process for forking masters: import their modules and install test hooks."""
    import pyboinc
    from pyboinc.master import exits, phases
    from pyboinc.shipping.app_versions import bytecode, slave_half
    from pyboinc.worker import processes

    for name in pyboinc.__all__:
        getattr(pyboinc, name)
    for name in WARM.split():
        __import__(f"pyboinc.{name}")
    shorten_pauses(setattr)
    quick_keys.install()
    # This fills a cache.  Otherwise each served project would compile these files.
    bytecode.replace_with_pyc(slave_half.source_files())
    with suppress(ImportError):
        import pymysql  # noqa: F401  # masters on a BOINC project import it
    assert not phases._masters and not exits._earlier_hook
    processes.start_python = _starting(processes.start_python)
    # The hooks come first, as with PYTHONPATH, because Debian's Python has its own sitecustomize.
    _search_path[:] = sys.path if str(HOOKS) in sys.path else [str(HOOKS), *sys.path]
    test_modules = _modules_in(str(TESTS))
    _warm_modules.update(sys.modules.keys() - {"__main__", *test_modules})
    gc.collect()
    gc.freeze()


def become(
    command: Sequence[str], workdir: str, environ: Mapping[str, str], streams: Sequence[int]
) -> None:
    """Give this fork the state of a process that a shell started as *command* in *workdir*.

    The descriptors *streams* become its standard input, output and error.
    """
    os.setpgid(0, 0)
    os.chdir(workdir)
    _replace_streams(streams)
    os.environ.clear()
    os.environ.update(environ)
    sys.dont_write_bytecode = bool(environ.get("PYTHONDONTWRITEBYTECODE"))
    module = command[1] == "-m"
    _reset_interpreter(
        command, os.getcwd() if module else os.path.dirname(os.path.realpath(command[1]))
    )


def _replace_streams(streams: Sequence[int]) -> None:
    """Make the descriptors *streams* this process's stdin, stdout and stderr."""
    for number, descriptor in enumerate(streams):
        os.dup2(descriptor, number)
    # Keep the old streams alive.  Freeing them would flush the parent's buffered output here.
    old = sys.stdin, sys.stdout, sys.stderr
    _old_streams.extend(old)
    sys.stdin = sys.__stdin__ = _open_standard_stream(old[0], 0, "<stdin>", "r")
    sys.stdout = sys.__stdout__ = _open_standard_stream(old[1], 1, "<stdout>", "w")
    sys.stderr = sys.__stderr__ = _open_standard_stream(old[2], 2, "<stderr>", "w")


def _open_standard_stream(old: Any, number: int, name: str, mode: str) -> Any:
    """Return the stream that Python makes of a standard descriptor at its start."""
    unbuffered = mode == "w" and old.write_through  # as PYTHONUNBUFFERED wants it
    raw: Any = io.FileIO(number, mode, closefd=False)
    raw.name = name
    file = raw if unbuffered else io.BufferedWriter(raw) if mode == "w" else io.BufferedReader(raw)
    lines = not unbuffered and (number == 2 or os.isatty(number))
    text: Any = io.TextIOWrapper(
        file, old.encoding, old.errors, line_buffering=lines, write_through=unbuffered
    )
    text.mode = mode
    return text


def _reset_interpreter(command: Sequence[str], import_directory: str) -> None:
    """Redo Python's start-up for *command*, with *import_directory* first in ``sys.path``.

    The crash hook is imported before that directory is added.
    """
    from pyboinc.reuse.program_files import PROGRAM_FILES
    from pyboinc.reuse.runs.start import AT_IMPORT
    from pyboinc.utils.filesystem import disk

    sys.orig_argv[:] = [sys.executable, *command[1:]]
    sys.argv[:] = ["-m", *command[3:]] if command[1] == "-m" else command[1:]
    sys.path[:] = _search_path
    atexit._clear()
    if multiprocessing_util := sys.modules.get("multiprocessing.util"):
        atexit.register(multiprocessing_util._exit_function)  # as its import does
    # Make tempfile read TMPDIR again.
    tempfile.tempdir = None
    sys.excepthook = sys.__excepthook__
    disk.before_step = disk._ignore_step
    # Otherwise each master would track every file that the warm process has read.
    PROGRAM_FILES.forget()
    # Otherwise every file that is newer than the warm process would seem edited during the run.
    AT_IMPORT.__init__()
    sys.modules.pop("sitecustomize", None)
    __import__("sitecustomize")
    # A master would otherwise scan the source of these modules.
    _forget_modules_in(str(TESTS))
    sys.path.insert(0, import_directory)
    sys.path_importer_cache.pop(import_directory, None)


def program(command: Sequence[str]) -> Callable[[], object]:
    """Return a function that runs *command*'s script, or its ``-m`` module, as ``__main__``."""
    from pyboinc import config
    from pyboinc.reuse.runs.start import prepare_run

    sys.modules["__main__"] = main = ModuleType("__main__")
    if command[1] == "-m":
        # runpy warns if the module to run has been imported already.
        sys.modules.pop(command[2], None)
        return lambda: runpy._run_module_as_main(command[2])  # type: ignore[attr-defined]
    path = os.path.join(os.getcwd(), command[1])
    main.__dict__.update(__file__=path, __cached__=None, __builtins__=builtins)
    main.__loader__ = SourceFileLoader("__main__", path)

    def run() -> None:
        source = Path(path).read_bytes()
        # Repeat the side effects of importing PyBOINC, since that import happened before the fork.
        prepare_run()
        if b"pyboinc_master" in source:
            config.strip_flags_from_argv()
        exec(compile(source, path, "exec", dont_inherit=True), main.__dict__)

    return run


def be(
    command: Sequence[str], workdir: str, environ: Mapping[str, str], streams: Sequence[int]
) -> NoReturn:
    """Run *command* in this fork, with only *streams* open, and then exit."""
    play: Callable[[], object]
    try:
        become(command, workdir, environ, streams)
        forking.close_from(3)
        play = program(command)
    except BaseException:  # noqa: BLE001 # never return into the forking code
        traceback.print_exc()
        posix._exit(1)
    end(play)


def end(play: Callable[[], object]) -> NoReturn:
    """Call *play*, then exit as Python does after a program.  This function never returns."""
    code = 1
    try:
        code = _run(play)
        threading._shutdown()  # type: ignore[attr-defined] # Python's own, at this very point
        atexit._run_exitfuncs()
        code = code if _flush() else 120
    except BaseException:  # noqa: BLE001 # never return into the forking code
        traceback.print_exc()
    finally:
        if code == -signal.SIGINT:
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            os.kill(os.getpid(), signal.SIGINT)
        posix._exit(code & 0xFF)  # the handlers have been run


def _run(play: Callable[[], object]) -> int:
    try:
        play()
        return 0
    except SystemExit as error:
        return _exit_code_of(error)
    except BaseException as error:  # noqa: BLE001 # as for Python, whatever it is
        trace = error.__traceback__
        while trace is not None and trace.tb_frame.f_code.co_filename == __file__:
            trace = trace.tb_next
        try:
            sys.last_value = error  # as the interpreter does
            sys.excepthook(type(error), error.with_traceback(trace), trace)
        except SystemExit as other:
            return _exit_code_of(other)
        return -signal.SIGINT if isinstance(error, KeyboardInterrupt) else 1


def _exit_code_of(error: SystemExit) -> int:
    if error.code is None:
        return 0
    if isinstance(error.code, int):
        return error.code
    print(error.code, file=sys.stderr)
    return 1


def _flush() -> bool:
    """Write what is left for stdout and stderr; return whether that was possible."""
    for stream in (sys.stdout, sys.stderr):
        try:
            if stream is not None and not stream.closed:
                stream.flush()
        except OSError as error:
            if stream is sys.stdout:
                why = "".join(traceback.format_exception_only(error))
                sys.stderr.write(f"Exception ignored while flushing sys.stdout:\n{why}")
            return False
    return True


class ForkedServer:
    """Stands in for :class:`subprocess.Popen` when a master or a supervisor starts a server."""

    def __init__(self, command: Sequence[str], stdin: int, pass_fds: Sequence[int]) -> None:
        from pyboinc.worker import processes

        environ = processes.environment()
        self.pid = os.fork()
        if self.pid == 0:
            for descriptor in pass_fds:
                os.set_inheritable(descriptor, True)
            _serve(command, environ, (stdin, 1, 2))
        self.returncode: int | None = None

    def poll(self) -> int | None:
        """Return the exit code, or None if the server is still running."""
        return self._reap(os.WNOHANG)

    def wait(self, timeout: float | None = None) -> int | None:
        """Wait for its end, and return its exit code."""
        if self.returncode is None and timeout is not None:
            with open(forking.open_pidfd(self.pid), "rb") as process:
                if not wait_readable([process], timeout):
                    raise subprocess.TimeoutExpired("server", timeout)
        return self._reap(0)

    def kill(self) -> None:
        if self.poll() is None:
            os.kill(self.pid, signal.SIGKILL)

    def _reap(self, options: int) -> int | None:
        if self.returncode is None:
            ended, status = os.waitpid(self.pid, options)
            self.returncode = os.waitstatus_to_exitcode(status) if ended else None
        return self.returncode


def _serve(command: Sequence[str], environ: Mapping[str, str], streams: Sequence[int]) -> NoReturn:
    """Run one of the servers in a fork of the master, cleaning up as ``exec`` would."""
    os.setsid()
    # Collecting one of the master's file objects could close a descriptor that was reused here.
    gc.freeze()
    _replace_streams(streams)
    # Close the close-on-exec descriptors, which include the master's lock.
    for name in os.listdir("/proc/self/fd"):
        number = int(name)
        try:
            if fcntl.fcntl(number, fcntl.F_GETFD) & fcntl.FD_CLOEXEC:
                os.close(number)
        except OSError:
            # This was the descriptor that listdir() used.
            pass
    for signal_number in signal.valid_signals():
        if callable(signal.getsignal(signal_number)):
            signal.signal(signal_number, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.excepthook = sys.__excepthook__
    os.environ.clear()
    os.environ.update(environ)
    _forget_modules_in(os.getcwd())  # those of the user's program
    _reset_interpreter(command, environ["PYTHONPATH"].partition(os.pathsep)[0])
    server = import_module(command[command.index("-m") + 1])  # the tracer of a sweep unloads it
    end(lambda: sys.exit(server.main(list(command[-1:]))))


def _forget_modules_in(workdir: str) -> None:
    """Remove the modules that were loaded from *workdir* from ``sys.modules``."""
    for name in _modules_in(workdir):
        del sys.modules[name]


def _modules_in(workdir: str) -> list[str]:
    # Skip the warm process's modules: touching each would cost this fork a page fault.
    return [
        name
        for name in sys.modules.keys() - _warm_modules
        if (getattr(sys.modules[name], "__file__", None) or "").startswith(workdir + os.sep)
    ]


keepers: forking.Server | None = None
"""The server that forks keepers, if it has been started (see ``keepers.py``)."""


def fork_keepers() -> None:
    """Start a second warm server, from which the forked masters get their keepers."""
    global keepers
    from pyboinc.worker import processes

    keepers = forking.Server([sys.executable, "-P", str(KEEPERS)], processes.slave_environment())


def _forked_keeper(arguments: Sequence[str], options: Mapping[str, Any]) -> forking.Fork | None:
    """Fork the keeper that *arguments* describe; return None if it needs another environment."""
    environ = options["env"]
    if arguments[-1].startswith("pyboinc_simulator."):  # what it is to preload
        server = _simulators_server(environ, str(KEEPERS))
    else:
        # A fork keeps its parent's hash seed despite PYTHONHASHSEED. Tests that depend on the seed
        # start a fresh interpreter.
        ignored = "PYTHONHASHSEED", USERS_PATH
        if keepers is None:
            return None
        if any(name not in ignored for name, _ in environ.items() ^ keepers.environ.items()):
            return None
        server = keepers
    message = marshal.dumps((list(arguments), os.getcwd(), environ))
    return forking.Fork(server.address, message, [*options["pass_fds"], 2])


PROBE = "pyboinc_simulator.probes.probe_process"
FORK_SERVER = "pyboinc_simulator.campaign.masters.fork_server"

_simulators_servers: dict[object, forking.Server] = {}


def _simulators_server(environ: Mapping[str, str], *command: str) -> forking.Server:
    """Return a server that runs *command*, with the variables that affect Python's start."""
    variables = {name: value for name, value in environ.items() if not OWN.match(name)}
    if PROBE in command:
        del variables["HOME"]  # which is in each job's slot
    # A simulation may enter a mount namespace, outside which its mirror is empty.
    key = command, frozenset(variables.items()), os.readlink("/proc/self/ns/mnt")
    if key not in _simulators_servers:
        _simulators_servers[key] = forking.Server([sys.executable, "-P", *command], environ)
    return _simulators_servers[key]


def start_simulators_servers() -> None:
    """Start the servers that nearly every simulation needs, for all forks of this process."""
    from pyboinc.worker import processes

    # The numbers are the simulator's, which a master must not find imported.
    for seed in "1606055788", "3734457297":
        environ = {**processes.environment(), "PYTHONHASHSEED": seed}
        _simulators_server(environ, *HELPERS, FORK_SERVER)
    variables = {"PYTHONHASHSEED": "1", "PYTHONBREAKPOINT": "0"}
    _simulators_server(processes.slave_environment() | variables, str(KEEPERS))


def close_simulators_servers() -> None:
    while _simulators_servers:
        _simulators_servers.popitem()[1].close(wait=True)


def _forked_fork_server(preload: Sequence[str], stdin: Any, env: dict[str, str]) -> forking.Fork:
    server = _simulators_server(env, *HELPERS, FORK_SERVER)
    message = marshal.dumps((preload, os.getcwd(), env))
    return forking.Fork(server.address, message, [stdin.fileno(), 1, 2])


class ForkedProbe:
    """Stands in for :class:`subprocess.Popen` when the simulator starts a probe."""

    def __init__(self, order: str, cwd: str, env: dict[str, str], stderr: IO[bytes], **_: Any):
        from pyboinc_simulator.probes.probe import ProbeOrder

        server = _simulators_server(env, *HELPERS, PROBE)
        order = json.dumps(ProbeOrder(*json.loads(order))._replace(parent=server.pid))
        reader, self._lifeline = os.pipe()
        with open(os.devnull, "wb") as stdout:
            streams = [reader, stdout.fileno(), stderr.fileno()]
            self._fork = forking.Fork(server.address, marshal.dumps(([order], cwd, env)), streams)
        os.close(reader)
        self.pid = self._fork.pid
        self.returncode: int | None = None

    def __enter__(self) -> ForkedProbe:
        return self

    def __exit__(self, *exception: object) -> None:
        os.close(self._lifeline)
        self.returncode = self._fork.wait()

    def poll(self) -> int | None:
        """Return the exit code, or None if the probe is still running."""
        self.returncode = self._fork.wait(0)
        return self.returncode


def _starting(start: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap ``processes.start_python`` so that servers, keepers and helpers are forked.

    The server is forked from the master, in which another thread may be waiting for results.
    """

    def started(what: str, *arguments: str, **options: Any) -> Any:
        if "keeper" in arguments and (forked := _forked_keeper(arguments, options)):
            return forked
        if what == "a probe" and not options["pass_fds"]:
            return ForkedProbe(arguments[-1], **options)
        if FORK_SERVER in arguments:
            return _forked_fork_server(arguments[2:], **options)
        if arguments[1:2] and arguments[1] in SERVERS:
            try:
                return ForkedServer([sys.executable, "-P", *arguments], **options)
            except OSError as error:  # the real function reports a failed fork
                from unittest.mock import patch

                with patch("subprocess.Popen", side_effect=error):
                    return start(what, *arguments, **options)
        return start(what, *arguments, **options)

    return started
