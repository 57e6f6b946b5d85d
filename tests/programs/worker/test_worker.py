"""Tests a worker with real processes: its queue, limits, slots, environment and faults.

A ``Computer`` wraps a worker, and runs a string of source code as a slave.  ``HEAD`` is the line
that imports the slave's functions.

``computer.start`` queues an instance and returns its name, ``run`` also waits for its end, and
``answer`` returns its output.  A *salt* is the number that determines the details of an injected
fault.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from job_hosts.computers import HEAD, ISOLATION, TIMEOUT, Computer, Fifo, pack

from pyboinc.slave.files_left import FILES_LEFT_ADVICE
from pyboinc.worker import slave_faults, slots


@pytest.fixture(scope="module")
def computer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Computer]:
    """A worker that forks its slaves, shared by the tests of this module."""
    computer = Computer(tmp_path_factory.mktemp("computer"))
    yield computer
    computer.close()


@pytest.fixture
def fifo(tmp_path: Path) -> Iterator[Fifo]:
    """A named pipe through which slaves report their progress to the test."""
    fifo = Fifo(tmp_path / "signpost")
    yield fifo
    fifo.close()


# The start of a slave.  Its tell(words) writes a line to the FIFO whose path is the job's input.
SLAVE_WITH_TELL = (
    HEAD
    + """
import os, signal, sys, time
def tell(*words):
    with open(pyboinc_get_input(), "w") as post:
        print(*words, file=post)
"""
)
WAIT_FOR_SIGUSR1 = """
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
tell(os.getpid())
signal.sigwait({signal.SIGUSR1})
pyboinc_return_output(1)
"""
HANGING_SLAVE = SLAVE_WITH_TELL + "tell(os.getpid())\nsignal.pause()\n"


# -- the queue


def test_instances_run_one_after_the_other(computer: Computer, fifo: Fifo) -> None:
    program = SLAVE_WITH_TELL + "tell('begin'); tell('end'); pyboinc_return_output(os.getpid())\n"
    names = [
        computer.start(program, fifo.path, slot=computer.directory / f"slot_{number}")
        for number in range(4)
    ]
    assert [fifo.line() for _ in range(8)] == ["begin", "end"] * 4
    assert all(computer.wait(name).exit_status == 0 for name in names)


def test_each_instance_runs_in_own_process(computer: Computer) -> None:
    program = "import os\nme = os.getpid()\n"
    program += "pyboinc_return_output([me, os.getpgid(0) == me])\n"
    first = computer.answer(program)
    second = computer.answer(program)
    assert first[0] != second[0]
    assert first[1:] == second[1:] == [True]


def test_large_inputs_may_wait_in_the_queue(computer: Computer, fifo: Fifo) -> None:
    first = computer.start(SLAVE_WITH_TELL + WAIT_FOR_SIGUSR1, fifo.path)
    (pid,) = fifo.numbers()
    program = HEAD + "pyboinc_return_output(len(pyboinc_get_input()))\n"
    names = [computer.start(program, b"x" * 5_000_000) for _ in range(3)]
    os.kill(pid, signal.SIGUSR1)
    assert computer.wait(first).exit_status == 0
    assert [computer.wait(name).exit_status for name in names] == [0, 0, 0]
    assert computer.output() == 5_000_000


def test_queued_instances_can_be_withdrawn(computer: Computer, fifo: Fifo) -> None:
    first = computer.start(SLAVE_WITH_TELL + WAIT_FOR_SIGUSR1, fifo.path)
    (pid,) = fifo.numbers()
    waiting = [computer.start(HEAD + "pyboinc_return_output(1)\n") for _ in range(3)]
    computer.worker.take_back()
    reasons = {(computer.wait(name).reason, computer.ended[name].elapsed) for name in waiting}
    assert reasons == {("taken back", 0.0)}
    computer.worker.take_back()
    os.kill(pid, signal.SIGUSR1)
    assert computer.wait(first).reason is None
    assert computer.run(HEAD + "pyboinc_return_output(1)\n").reason is None


def test_starting_worker_keeps_next_instance(tmp_path: Path, fifo: Fifo) -> None:
    """Even if no instance runs yet, take_back() leaves the first, or the worker would be idle."""
    with closing(Computer(tmp_path)) as computer:
        # The first one waits, so that the second cannot start even if this process is held up.
        first = computer.start(SLAVE_WITH_TELL + WAIT_FOR_SIGUSR1, fifo.path)
        second = computer.start(HEAD + "pyboinc_return_output(1)\n")
        computer.worker.take_back()
        assert computer.wait(second).reason == "taken back"
        (pid,) = fifo.numbers()
        os.kill(pid, signal.SIGUSR1)
        assert computer.wait(first).reason is None


def test_many_reports_may_be_collected_late(computer: Computer) -> None:
    """All 60 instances are queued before the test waits for the first one's report."""
    archive = pack(computer.directory / "many.zip", {"app_slave.py": "x = 1\n"})
    names = [computer.start(archive=archive, slot=f"{computer.directory}/{'s' * 200}/slot")
             for _ in range(60)]  # fmt: skip
    assert [computer.wait(name).exit_status for name in names] == [1] * 60


def test_alternating_programs_do_not_share_modules(computer: Computer) -> None:
    files = {
        "one.py": HEAD + "from app_types import name\npyboinc_return_output(['one', name])\n",
        "two.py": HEAD + "from app_types import name\npyboinc_return_output(['two', name])\n",
        "app_types.py": "name = 'first'\n",
    }
    first = pack(computer.directory / "first.zip", files)
    second = pack(computer.directory / "second.zip", {**files, "app_types.py": "name = 'second'\n"})
    for _ in range(2):
        for archive, name in ((first, "first"), (second, "second")):
            for slave in ("one", "two"):
                computer.run(archive=archive, slave=f"{slave}.py")
                assert computer.output() == [slave, name]


# -- killing


def test_a_running_instance_can_be_killed(computer: Computer, fifo: Fifo) -> None:
    name = computer.start(HANGING_SLAVE, fifo.path)
    fifo.line()
    computer.worker.kill(name)
    ended = computer.wait(name)
    assert (ended.exit_status, ended.signal, ended.reason) == (9, True, "killed")
    assert computer.answer("pyboinc_return_output(1)") == 1


def test_a_queued_instance_can_be_killed(computer: Computer, fifo: Fifo) -> None:
    running = computer.start(HANGING_SLAVE, fifo.path)
    queued = computer.start(SLAVE_WITH_TELL + "tell('never')\n", fifo.path)
    fifo.line()
    computer.worker.kill(queued)
    ended = computer.wait(queued)
    assert (ended.exit_status, ended.signal, ended.reason) == (9, True, "killed")
    assert ended.elapsed == 0.0
    assert running not in computer.ended
    computer.worker.kill("of no known name")
    computer.worker.kill(running)
    assert computer.wait(running).reason == "killed"


# -- limits


def test_time_limit_uses_wall_time(computer: Computer) -> None:
    ended = computer.run("import signal\nsignal.pause()\n", time_limit=0.2)
    assert (ended.exit_status, ended.signal, ended.reason) == (9, True, "time limit")
    assert ended.elapsed >= 0.2


def test_zero_time_limit_expires_immediately(computer: Computer) -> None:
    assert computer.run("import signal\nsignal.pause()\n", time_limit=0.0).reason == "time limit"


ALLOCATE_MEMORY = "import signal\nblock = bytearray(b'x') * {size}\n"


def test_a_slave_over_its_memory_is_killed(computer: Computer) -> None:
    program = ALLOCATE_MEMORY.format(size=300_000_000) + "signal.pause()\n"
    ended = computer.run(program, memory=200e6)
    assert (ended.signal, ended.reason) == (True, "memory limit")
    assert ended.used > 200e6


def test_memory_of_children_counts(computer: Computer) -> None:
    program = "import os, signal\nif not os.fork():\n    " + ALLOCATE_MEMORY.format(
        size=300_000_000
    ).replace("\n", "\n    ")
    ended = computer.run(program + "signal.pause()\nos.wait()\n", memory=200e6)
    assert ended.reason == "memory limit"


def test_a_short_peak_of_memory_counts(computer: Computer) -> None:
    ended = computer.run(
        HEAD + ALLOCATE_MEMORY.format(size=300_000_000) + "del block\n", memory=200e6
    )
    assert ended.reason == "memory limit"


WRITE_LARGE_FILE = "open('large', 'wb').write(b'x' * 3_000_000)\n"


def test_a_slave_over_its_disk_is_killed(computer: Computer) -> None:
    program = (
        "import os, signal\nos.mkdir('d'); os.chdir('d')\n" + WRITE_LARGE_FILE + "signal.pause()\n"
    )
    ended = computer.run(program, disk=2e6)
    assert (ended.signal, ended.reason) == (True, "disk limit")


def test_disk_limit_is_checked_at_exit(computer: Computer) -> None:
    assert computer.run(
        HEAD + WRITE_LARGE_FILE + "pyboinc_return_output(1)\n", disk=2e6
    ).reason == ("disk limit")


@pytest.mark.parametrize(
    "program",
    [
        HEAD + "pyboinc_return_output(b'x' * 2000)\n",
        HEAD + "pyboinc_return_output(1)\nopen('../out', 'ab').write(b'x' * 2000)\n",
    ],
    ids=["returned", "by hand"],
)
def test_oversized_output_is_reported(computer: Computer, program: str) -> None:
    ended = computer.run(program, max_output=1000)
    assert ended.reason == "output too big"
    assert 2000 <= ended.used < 2100  # so that the advice names a limit which is enough
    assert not ended.signal


def test_a_flood_of_stderr_is_stopped(computer: Computer) -> None:
    ended = computer.run("import sys\nwhile True:\n    sys.stderr.write('flood\\n' * 1000)\n")
    assert (ended.signal, ended.reason) == (True, "stderr flood")
    assert (computer.slot / "stderr.txt").stat().st_size < 2 * slots.KEPT_STDERR_BYTES + 100


def test_long_stderr_keeps_head_and_tail(computer: Computer) -> None:
    program = "import sys\nfor i in range(100_000):\n    print(i, file=sys.stderr)\n1 / 0\n"
    computer.run(program)
    text = computer.stderr()
    size = sum(len(f"{i}\n") for i in range(100_000))
    left_out = int(text.partition("[... ")[2].partition(" ")[0])
    assert text.startswith("0\n1\n2\n")
    assert text.endswith("ZeroDivisionError: division by zero\n")
    assert 0 < size - left_out < 2 * slots.KEPT_STDERR_BYTES
    assert len(text) < 2 * slots.KEPT_STDERR_BYTES + 100


def test_stderr_within_limit_is_kept_whole(computer: Computer) -> None:
    program = f"import sys\nsys.stderr.write('x' * {slots.KEPT_STDERR_BYTES + 10_000} + 'end')\n"
    computer.run(HEAD + program + "pyboinc_return_output(1)\n")
    assert computer.stderr() == "x" * (slots.KEPT_STDERR_BYTES + 10_000) + "end"


# -- the slot and what a slave sees


def test_slave_does_not_inherit_user_environment(
    computer: Computer, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = """
import os, sys, site
known = "PYTHON"  # where Python looks for packages
environment = {k: v for k, v in os.environ.items() if not k.startswith(known)}
if sys.platform == "darwin":  # macOS and its imitation set these in the process itself
    environment.pop("__CF_USER_TEXT_ENCODING", None)
    environment.pop("PYBOINC_TEST_OPEN_FILES", None)
environment["TMPDIR"] = os.path.realpath(environment["TMPDIR"])  # a shorter way where it is long
descriptors = [d for d in os.listdir("/dev/fd") if os.path.exists("/dev/fd/" + d)]
pyboinc_return_output([environment, os.getcwd(), sys.stdin.read(), len(descriptors)])
"""
    environment, directory, text, descriptors = computer.answer(program)
    slot = str(computer.slot)
    assert "/usr/bin" in environment.pop("PYBOINC_SLOT_USERS_PATH")
    assert environment == {
        "PATH": f"{slot}/pyboinc..bin:/usr/local/bin:/usr/bin:/bin",
        "LANG": "C.UTF-8",
        "HOME": f"{slot}/files",
        "TMPDIR": f"{slot}/job_tmp",
        "PYBOINC_SLOT_COMMANDS": f"{slot}/pyboinc..bin",
        "PYBOINC_SLOT": slot,
        "OMP_NUM_THREADS": "1",
        "OPENBLAS_NUM_THREADS": "1",
        "MKL_NUM_THREADS": "1",
    }
    assert (directory, text) == (f"{slot}/files", "")
    # Allowed are stdio, the pipe whose closing kills the slave when its fork server dies, and one
    # more, such as the listing's or coverage's.
    assert descriptors <= 3 + 1 + 1


def test_slave_cannot_import_modules_beside_master(computer: Computer) -> None:
    program = """
found = []
for name in ("computers", "test_worker"):
    try:
        __import__(name)
    except ImportError:
        continue
    found.append(name)
pyboinc_return_output(found)
"""
    assert computer.answer(program) == []


def test_slave_loads_no_master_modules(computer: Computer) -> None:
    names = computer.answer("import sys\npyboinc_return_output(sorted(sys.modules))")
    assert not {"json", "difflib", "subprocess", "typing", "re"} & set(names)
    assert not {"pyboinc.backends", "pyboinc.jobs.backend_api"} & set(names)
    program = "import pyboinc.backends\npyboinc_return_output(pyboinc.backends.__name__)"
    assert computer.answer(program) == "pyboinc.backends"


def test_a_slot_is_emptied(computer: Computer) -> None:
    tampering = """
import os
open("mine", "w").close(); os.chmod(".", 0); os.chdir("..")
os.makedirs("deep/er/still"); os.symlink("/", "root"); os.mkfifo("pipe")
open("deep/er/file", "w").close(); open("checkpoint", "w").close()
os.remove("in"); os.mkfifo("in")
os.chmod("deep/er/still", 0); os.chmod("deep/er", 0); os.chmod("deep", 0)
os.chmod(".", 0)
pyboinc_return_output(1)
"""
    # The slave removes its own permission to write the output, so only root succeeds.
    assert computer.run(HEAD + tampering).exit_status == (1 if os.geteuid() else 0)
    program = "import os\nvalue = pyboinc_get_input()\n"
    program += "pyboinc_return_output([value, os.listdir('.'), sorted(os.listdir('..'))])\n"
    assert computer.answer(program, 8) == [8, [], ["files", "in", "job_tmp", "pyboinc..bin"]]


def test_a_slot_with_a_deep_tree_is_emptied(tmp_path: Path) -> None:
    computer = Computer(tmp_path)
    program = """
import os
for _ in range(1500):
    os.mkdir("d")
    os.chdir("d")
pyboinc_return_output(1)
"""
    try:
        assert computer.answer(program) == 1
        assert computer.answer("import os\npyboinc_return_output(os.listdir('.'))") == []
    finally:
        computer.close()
    # A slot that can't be emptied would be set aside under such a name.
    assert list(tmp_path.glob("slot.spoilt-*")) == []


@pytest.mark.parametrize(
    "tampering",
    [
        pytest.param("os.symlink('/dev/full', '../in')", marks=pytest.mark.linux),
        "os.mkdir('../in')",
    ],
)
def test_replaced_input_file_does_not_affect_next_job(computer: Computer, tampering: str) -> None:
    program = f"import os\nos.remove('../in')\n{tampering}\npyboinc_return_output(1)\n"
    assert computer.answer(program) == 1
    assert computer.answer("pyboinc_return_output(pyboinc_get_input())", 9) == 9


def test_shorter_input_truncates_previous_one(computer: Computer) -> None:
    program = "pyboinc_return_output(len(pyboinc_get_input()))"
    for size in (10_000, 10, 20_000):
        assert computer.answer(program, b"x" * size) == size


def test_restarted_job_resumes_with_its_files(computer: Computer, fifo: Fifo) -> None:
    program = (
        SLAVE_WITH_TELL
        + """
from pyboinc import pyboinc_load_checkpoint, pyboinc_save_checkpoint
state = pyboinc_load_checkpoint()
print("at", state, file=sys.stderr, flush=True)
if state is None:
    pyboinc_save_checkpoint(40)
    pyboinc_return_output("never handled")
    open("mine", "w").close()
    tell("saved")
    signal.pause()
pyboinc_return_output([state + 2, os.path.exists("mine")])
"""
    )
    # Both runs have the same `sent` time, which marks them as the same instance, so the slot is
    # kept.
    name = computer.start(program, fifo.path, sent=100.0)
    assert fifo.line() == "saved"
    computer.worker.kill(name)
    computer.wait(name)
    ended = computer.run(program, fifo.path, sent=100.0)
    assert ended.exit_status == 0
    assert computer.output() == [42, True]
    warning = f"wrote mine, {FILES_LEFT_ADVICE}, as in outputs=['mine']"
    assert computer.stderr() == f"at None\nat 40\n{warning}\n"


def test_slot_creation_failure_is_reported(computer: Computer) -> None:
    (computer.directory / "file").write_text("in the way")
    ended = computer.run(slot=computer.directory / "file" / "slot")
    assert ended.exit_status == 1
    assert ended.reason == "no slot"
    assert ended.slot_error.startswith("Not a directory")
    assert computer.answer("pyboinc_return_output(1)") == 1


# -- randomness and what is preloaded


def test_random_numbers_differ(tmp_path: Path) -> None:
    computer = Computer(tmp_path, preload=["random", "numpy", "tempfile", "no_such_module"])
    program = """
import os, random, tempfile
import numpy
path = os.path.realpath(tempfile.mkdtemp())
pyboinc_return_output([random.random(), float(numpy.random.random()), path])
"""
    try:
        assert computer.worker.reports() == []
        answers = [computer.answer(program) for _ in range(2)]
    finally:
        computer.close()
    assert computer.worker.isolation == ISOLATION
    for first, second in zip(*answers, strict=True):
        assert first != second
    assert all(answer[2].startswith(str(computer.slot)) for answer in answers)


@pytest.mark.linux  # threads are counted in /proc
def test_fork_server_with_threads_spawns_slaves_instead_of_forking(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Forking is unsafe once a preloaded module has started a thread."""
    library = tmp_path / "library"
    library.mkdir()
    (library / "threaded.py").write_text(
        "import threading\nend = threading.Event()\n"
        "threading.Thread(target=end.wait, daemon=True).start()\n"
    )
    monkeypatch.setenv("PYTHONPATH", str(library))
    computer = Computer(tmp_path, preload=["threaded"])
    try:
        program = "import os, threaded\npyboinc_return_output(sorted(os.sched_getaffinity(0)))"
        assert computer.answer(program) == sorted(os.sched_getaffinity(0))
    finally:
        computer.close()
    assert computer.worker.isolation == "spawn"


# -- faults


@pytest.mark.parametrize("isolation", ["fork", "spawn"])
@pytest.mark.parametrize(("salt", "number"), [(0, 9), (1, 11), (2, 9), (3, 11)])
def test_an_injected_crash_is_a_signal(
    computer: Computer, tmp_path: Path, isolation: str, salt: int, number: int
) -> None:
    """Bit 0 of the salt chooses the signal.  With bit 1, the crash comes before the first line."""
    other = Computer(tmp_path, isolation) if isolation == "spawn" else computer
    program = HEAD + "open('begun', 'w').close()\nx = pyboinc_get_input()\n"
    program += "open('got', 'w').close()\npyboinc_return_output(x)\n"
    try:
        ended = other.run(program, fault="crash", salt=salt)
    finally:
        if other is not computer:
            other.close()
    assert (ended.exit_status, ended.signal, ended.reason) == (number, True, None)
    assert not (other.slot / "files" / "got").exists()
    assert (other.slot / "files" / "begun").exists() == (salt < 2)


def test_an_injected_error_is_an_exception(computer: Computer) -> None:
    ended = computer.run(HEAD + "x = pyboinc_get_input()\n", fault="error")
    assert ended.exit_status == 1
    assert 'File "app_slave.py", line 2' in computer.stderr()
    assert "RuntimeError: injected error" in computer.stderr()


def test_an_injected_error_can_not_be_swallowed(computer: Computer) -> None:
    catch = "try:\n    pyboinc_get_input()\nexcept Exception:\n    pass\n"
    for program in (catch, ""):
        ended = computer.run(HEAD + program + "pyboinc_return_output(1)\n", fault="error")
        assert ended.exit_status == 1
        assert "injected error" in computer.stderr()


@pytest.mark.parametrize("salt", [0, 2])
def test_an_injected_hang_hangs(computer: Computer, salt: int) -> None:
    program = HEAD + "pyboinc_return_output(pyboinc_get_input())\n"
    ended = computer.run(program, fault="hang", salt=salt, time_limit=0.2)
    assert (ended.signal, ended.reason) == (True, "time limit")


def test_fault_triggers_without_input_read(computer: Computer) -> None:
    ended = computer.run(HEAD + "pyboinc_return_output(1)\n", fault="crash", salt=1)
    assert (ended.exit_status, ended.signal) == (11, True)
    assert computer.run("raise SystemExit(3)", fault="crash").exit_status == 3


def test_injected_wrong_output_is_deterministic(computer: Computer) -> None:
    program = HEAD + "x = pyboinc_get_input()\npyboinc_return_output(x)\nassert x == [7, 'a']\n"
    wrong = []
    for salt in (0, 1, 0):
        assert computer.run(program, [7, "a"], fault="wrong", salt=salt).exit_status == 0
        wrong.append(computer.output())
    assert wrong[0] == wrong[2]
    assert [7, "a"] not in wrong
    assert wrong[0] != wrong[1]


def test_suspended_slave_pauses_and_continues(
    computer: Computer, monkeypatch: pytest.MonkeyPatch
) -> None:
    ended = computer.run(HEAD + "pyboinc_return_output(1)\n", suspended=True)
    assert (ended.exit_status, ended.reason) == (0, None)

    slave = subprocess.Popen(["sleep", str(TIMEOUT)], process_group=0)
    pauses: list[float] = []

    def sleep(seconds: float) -> None:
        if pauses:
            assert os.WIFSTOPPED(os.waitpid(slave.pid, os.WUNTRACED)[1])
        pauses.append(seconds)

    monkeypatch.setattr(slave_faults.time, "sleep", sleep)
    slave_faults.suspend(slave.pid)
    assert os.WIFCONTINUED(os.waitpid(slave.pid, os.WCONTINUED)[1])
    slave.kill()
    slave.wait()
    assert len(pauses) == 2
