"""Tests that a process forked by ``support/launching/starter.py`` behaves like a fresh interpreter.

To save time, tests start their programs as forks of a process that has already imported PyBOINC.
The environment variables in ``starter.WITHOUT_FORKING`` turn that off.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from launching import starter
from runs.masters import Run, Workdir, finish
from simulations.quick_simulations import quick_simulations

pytestmark = pytest.mark.linux  # the fork server

PRINT_PROCESS_STATE = """
import atexit, os, signal, sys, threading
import pyboinc
print(__name__, __file__, sys.argv, sys.orig_argv, sys.path[0], os.getcwd())
print(type(__builtins__), __spec__, __cached__, type(__loader__), sorted(globals()))
print(sys.path.count(PLACE), "app_types" in sys.modules, "click" in dir())
print(sys.stdin.read(), sys.stdout.encoding, sys.stdout.errors, sys.stderr.errors)
print(sys.stdout.isatty(), sys.stdout.line_buffering, sys.stderr.line_buffering)
print(sorted(os.environ.items()), sys.dont_write_bytecode)
print(os.getpgrp() == os.getpid(), os.getsid(0) == os.getsid(os.getppid()))
print(signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM))
print(signal.pthread_sigmask(signal.SIG_BLOCK, []), signal.getsignal(signal.SIGPIPE))
print(sorted(os.listdir("/proc/self/fd")) == ["0", "1", "2", "3"], threading.active_count())
"""
"""A program that prints everything it can observe about how it was started."""

WAYS_TO_EXIT = {
    "well": "print('well', end='')",
    "status": "import sys; print('x'); sys.exit(259)",
    "words": "import sys; sys.exit('no water')",
    "an error": "def fail():\n    raise ValueError('late')\nfail()",
    "a syntax error": "print('never'\n",
    "an error of PyBOINC": "from pyboinc import pyboinc_master\npyboinc_master(None, None)",
    "^C": "import os, signal\nos.kill(os.getpid(), signal.SIGINT)",
    "a signal": "import os\nos.kill(os.getpid(), 15)",
    "at once": "import os\nprint('lost')\nos._exit(5)",
    "handlers": "import atexit\natexit.register(print, 'bye')\nprint('first')",
    "a thread": (
        "import threading, sys\n"
        "threading.Timer(0.05, lambda: print('from the thread')).start()\nprint('main')"
    ),
    "nobody reads": "import os\nos.close(1)\nprint('x')",
}


def run_forked_and_fresh(workdir: Workdir, *flags: str, **environ: str) -> Iterator[Run]:
    """Run the program twice: first as a fork, then in a fresh interpreter."""
    yield finish(started := workdir.start(*flags, environ=environ))
    assert isinstance(started, starter.Started)
    fresh = workdir.start(*flags, environ={**environ, **starter.WITHOUT_FORKING})
    assert isinstance(fresh, subprocess.Popen)
    yield finish(fresh)


@pytest.mark.parametrize("name", WAYS_TO_EXIT)
def test_output_and_exit_code_match_real_interpreter(tmp_path: Path, name: str) -> None:
    forked, fresh = run_forked_and_fresh(
        Workdir(tmp_path / "job", {"app_master.py": WAYS_TO_EXIT[name]})
    )
    assert forked == fresh


def test_process_state_matches_real_interpreter(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job")
    (workdir / "app_master.py").write_text(
        PRINT_PROCESS_STATE.replace("PLACE", repr(str(workdir.path)))
    )
    forked, fresh = run_forked_and_fresh(workdir, "--flag", PYBOINC_SEED="7")
    # The environments differ only in the variable of WITHOUT_FORKING.
    assert forked.stdout == fresh.stdout.replace("('PYTHON_WHOLE', '1'), ", "")
    assert (forked.stderr, forked.code) == ("", 0)


def test_process_supports_poll_wait_and_kill(tmp_path: Path) -> None:
    workdir = Workdir(
        tmp_path / "job", {"app_master.py": "import time\nprint('on', flush=True)\n" * 1}
    )
    (workdir / "app_master.py").write_text("print('on', flush=True)\nopen('pipe').read()\n")
    workdir.mkfifo("pipe")
    with workdir.start() as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "on\n"
        assert process.poll() is None
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(0)
        with pytest.raises(subprocess.TimeoutExpired):
            process.communicate(timeout=0)
        process.terminate()
        assert process.wait() == -15
        # Killing a process that has already been reaped does nothing.
        process.kill()
    assert process.poll() == -15


def test_exited_process_keeps_pid_until_reaped(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job", {"app_master.py": "print('x')"})
    process = workdir.start()
    assert process.stdout is not None
    assert process.stdout.read() == "x\n"
    with open(f"/proc/{process.pid}/stat") as file:
        # The process still exists, either running or as a zombie.
        assert file.read()
    assert finish(process).code == 0


REPORTING_SLAVE = """
import gc, os, signal, sys
from pyboinc import pyboinc_get_input, pyboinc_return_output
number = pyboinc_get_input()
pyboinc_return_output([
    sorted(sys.modules), sys.path, sys.argv, sys.flags.safe_path, sys.stdin.read(),
    sorted({**os.environ, "TMPDIR": ""}.items()),
    sorted(os.listdir("/proc/self/fd")), sorted(os.listdir()),
    os.getpgrp() == os.getpid(), os.getsid(0) == os.getppid(), gc.get_threshold(),
    str(signal.getsignal(signal.SIGINT)), str(signal.pthread_sigmask(signal.SIG_BLOCK, [])),
])
"""
"""A slave that returns the state that it has inherited from its parent processes."""

PRINTING_MASTER = """
from pyboinc import pyboinc_call, pyboinc_master
pyboinc_master(lambda: pyboinc_call("app_slave.py", 0), print)
"""


@pytest.mark.parametrize("isolation", ["fork", "spawn"])
def test_forked_keeper_gives_slave_same_environment(tmp_path: Path, isolation: str) -> None:
    workdir = Workdir(
        tmp_path / "job", {"app_slave.py": REPORTING_SLAVE, "app_master.py": PRINTING_MASTER}
    )
    flags = f"--isolation={isolation}", "--fresh", "--quiet", "--seed=7"
    forked, fresh = run_forked_and_fresh(workdir, *flags)
    assert forked.stdout.split(", ") == fresh.stdout.split(", ")
    assert len(forked.stdout) > 1000, forked


REPORTING_PROBE = """
import gc, os, signal, sys
from pyboinc import pyboinc_return_output
pyboinc_return_output([
    sorted(sys.modules), sys.path[1:], len(sys.argv), str(sys.flags), sys.stdin.read(),
    hash("text"), sorted(os.environ), sorted(os.listdir("/proc/self/fd")), sorted(os.listdir()),
    os.getsid(0) == os.getpid(), gc.get_threshold(), str(signal.getsignal(signal.SIGINT)),
])
"""


def test_forked_probe_gives_slave_same_environment(tmp_path: Path, pyboinc_slave) -> None:
    slave = Workdir(tmp_path, {"app_slave.py": REPORTING_PROBE}) / "app_slave.py"
    fresh = pyboinc_slave(slave, 0).output
    with quick_simulations():
        assert pyboinc_slave(slave, 0).output == fresh


def test_command_gets_arguments_stdin_and_environment(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "pyboinc", "config", "--json"]
    forked = starter.run(command, tmp_path, {**os.environ, "PYBOINC_SEED": "7"})
    fresh = starter.run(
        command, tmp_path, {**os.environ, "PYBOINC_SEED": "7", **starter.WITHOUT_FORKING}
    )
    assert '"origin": "PYBOINC_SEED"' in forked.stdout
    assert (forked.stdout, forked.stderr) == (fresh.stdout, fresh.stderr)
