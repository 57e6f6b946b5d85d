"""A fake backend for testing the master quickly, without any server or slave processes.

A function supplies the output of each job.  :class:`Project` holds the state, and outlives the
masters that use it, as a real project does.  :func:`install` registers it as the backend
"scripted", and :func:`run` runs a master with it in this process::

    project = install(Project(lambda sequence, value: value**2), monkeypatch)
    run(make_directory(tmp_path / "app"), make_calls, handle_result)
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest
from source import SUPPORT

from pyboinc import backends, codec, pyboinc_call
from pyboinc.backends import Attempt, Counts, Failure, failure_to_bytes, finding
from pyboinc.config import Settings
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.master import exits, functions, phases
from pyboinc.master.caller import Caller, find_caller
from pyboinc.reuse.program_files import PROGRAM_FILES
from pyboinc.reuse.runs import conditions, current
from pyboinc.utils.introspection.user_code import users_file


class Project:
    """A fake project in which the output of a job is ``answer(sequence, input)``.

    If that returns a :class:`Failure`, the job fails.  If it returns bytes, they are delivered
    without being encoded.

    Each time that a master waits, it gets up to ``at_once`` outcomes, in the order that the
    function ``order`` gives.  ``log`` records the master's requests.  ``undone`` and ``done`` hold
    the sequence numbers of each batch's unfinished and finished jobs.
    """

    def __init__(self, answer: Callable[[int, Any], Any] = lambda sequence, value: value) -> None:
        self.answer = answer
        self.order: Callable[[Sequence[int]], Sequence[int]] = sorted
        self.at_once = 1000
        self.log: list[tuple[Any, ...]] = []
        self.batches: dict[str, str] = {}
        self.undone: dict[str, set[int]] = {}
        self.done: dict[str, set[int]] = {}

    def open(self, directory: JobDirectory, settings: Settings) -> Backend:
        """Return the backend through which a master uses this project."""
        assert isinstance(settings, Settings), "a backend is told the settings"
        return Backend(self, directory)


class Backend(backends.Backend):
    """A master's connection to a :class:`Project`.

    It asserts that the master uses it correctly.
    """

    def __init__(self, project: Project, directory: JobDirectory) -> None:
        self.project = project
        self.directory = directory
        self.first_errors: list[str] = []
        self.started = False

    def begin_batch(self, token: str) -> str:
        assert token == self.directory.record.token, "the batch is named by its token"
        self.project.log.append(("begin batch",))
        number = str(1 + len(self.project.batches))
        return self.project.batches.setdefault(token, number)

    def _batch(self) -> str:
        assert self.directory.record is not None and self.directory.record.batch is not None
        return self.directory.record.batch

    def _jobs(self) -> tuple[set[int], set[int]]:
        """Return the unfinished and the finished jobs of the current batch."""
        batch = self._batch()
        return self.project.undone.setdefault(batch, set()), self.project.done.setdefault(
            batch, set()
        )

    def submit(self, first: int, last: int) -> None:
        self.project.log.append(("submit", first, last))
        undone, done = self._jobs()
        undone |= set(range(first, last)) - done

    def start(self) -> None:
        self.started = True

    def wait(self, timeout: float) -> None:
        assert self.started, "the master waits and has not started anything"
        assert 0 < timeout <= 1, "the master looks around at least once in a second"
        undone, done = self._jobs()
        for sequence in self.project.order(list(undone))[: self.project.at_once]:
            undone.remove(sequence)
            done.add(sequence)
            self._deliver(sequence)

    def _deliver(self, sequence: int) -> None:
        spool = self.directory.spool
        value = codec.decode(spool.data(spool.call(sequence)), codec.Registry({}))
        answer = self.project.answer(sequence, value)
        failed = isinstance(answer, Failure)
        name = f"{self._batch()}_{sequence}.{'error' if failed else 'out'}"
        if failed:
            data = failure_to_bytes(answer)
        else:
            data = answer if isinstance(answer, bytes) else codec.encode(answer)
        (self.directory.new / name).write_bytes(data)

    def counts(self) -> Counts:
        undone, done = self._jobs()
        return Counts(len(undone | done), queued=len(undone), done=len(done))

    def describe(self, name: str) -> tuple[Attempt, ...]:
        return (
            Attempt(0, "host-1", "client error", 1, sent=1.0, received=2.0),
            Attempt(1, "host-2", "success", sent=3.0, received=4.0),
        )

    def retried(self) -> Iterator[tuple[str, tuple[Attempt, ...]]]:
        yield from ()

    def reissue(self, sequences: Sequence[int], unless_there: bool = False) -> None:
        assert unless_there, "an outcome that came meanwhile is good enough"
        self.project.log.append(("reissue", *sequences))
        undone, done = self._jobs()
        done -= set(sequences)
        undone |= set(sequences)

    def use_archives(self, archives: Mapping[str, str]) -> None:
        for digest in archives.values():
            assert self.directory.bundle_path(digest).exists(), "an archive is there before its use"
        self.project.log.append(("use archives",))

    def cancel(self) -> int:
        self.project.log.append(("cancel",))
        undone, _ = self._jobs()
        return len(undone)

    def close(self) -> None:
        self.started = False


def install(project: Project, monkeypatch: pytest.MonkeyPatch) -> Project:
    """Register *project* as the backend "scripted", and isolate masters from the test process."""
    monkeypatch.setitem(finding._BUILT_IN, "scripted", project.open)
    monkeypatch.setattr(sys, "argv", ["app_master.py"])
    monkeypatch.setattr(sys, "excepthook", sys.__excepthook__)
    monkeypatch.setattr(exits, "_earlier_hook", [])
    monkeypatch.setattr(phases, "_masters", {})
    monkeypatch.setattr(current, "_runs", {})
    monkeypatch.delattr(sys, "last_value", raising=False)  # pytest sets it when a test fails
    monkeypatch.setattr(phases, "find_caller", _caller)
    PROGRAM_FILES.forget()  # forget the files that earlier tests in this process have written
    monkeypatch.setattr(PROGRAM_FILES, "is_recording", True)
    # Do not count the test modules as part of the program when runs are compared.
    monkeypatch.setattr(conditions, "users_file", lambda module: "")
    # Nor PyBOINC's checkout as its repository, of which Git would read every file in each run.
    monkeypatch.setattr(conditions, "git_commit", lambda root: "")
    _hide_other_tests(monkeypatch)
    return project


def _hide_other_tests(monkeypatch: pytest.MonkeyPatch) -> None:
    """Take other tests' modules out of ``sys.modules``.

    A master inspects the variables and classes of all the user's modules.  With the modules of the
    whole test suite, that would take seconds in each run.
    """
    running = Path(os.environ["PYTEST_CURRENT_TEST"].partition("::")[0]).stem
    for name, module in list(sys.modules.items()):
        if users_file(module) and name not in (running, "__main__", "conftest", __name__):
            monkeypatch.delitem(sys.modules, name)


def _caller() -> Caller:
    """Replace ``find_caller``: report an empty program in place of a test module.

    A master analyzes its program's source in each run, which is slow for a long test module.  Under
    ``make mutants``, the caller is the plugin that runs the tests, and is replaced too.
    """
    caller = find_caller()
    if caller.program is None or not any(map(caller.program.match, ["test_*", "mutants/*"])):
        return caller
    return caller._replace(program=SUPPORT / "fakes/scripted_program.py")


def forget() -> None:
    """Close the masters of this process and clear their state, as if the process had ended."""
    while phases._masters:
        phases._masters.popitem()[1].directory.close()
    for job_directory in list(current._runs):
        current.end_run(job_directory)
    PROGRAM_FILES.forget()


def make_directory(path: Path, slaves: Sequence[str] = ("app_slave.py",)) -> Path:
    """Create a job directory with placeholder *slaves*, which are never run."""
    path.mkdir(exist_ok=True)
    for slave in slaves:
        (path / slave).write_text("import pyboinc\n")
    return path


def run(
    directory: Path,
    make_calls: Callable[[], object],
    handle_result: Callable[..., object],
    handle_error: Callable[[Failure], object] | None = None,
    **settings: Any,
) -> None:
    """Run a master with one phase on the scripted backend, as if in a process of its own."""
    PROGRAM_FILES.forget()  # files that the test has read must not count as read by the program
    try:
        functions.pyboinc_master(
            make_calls,
            handle_result,
            handle_error,
            directory=directory,
            **{"backend": "scripted", "no_progress": True, **settings},
        )
    finally:
        forget()


def sorted_names(directory: Path) -> list[str]:
    """Return the sorted names in *directory*; PyBOINC does not record this as a program's read."""
    with PROGRAM_FILES.paused():
        return sorted(os.listdir(directory))


def calls(number: int) -> Callable[[], None]:
    """Return a ``make_calls`` that makes *number* calls, with the inputs 0, 1, 2 and so on."""

    def make_calls() -> None:
        for value in range(number):
            pyboinc_call("app_slave.py", value)

    return make_calls


def must_not_be_called() -> None:
    """A ``make_calls`` for a resumed run, which must reuse the recorded calls."""
    raise AssertionError("make_calls was called again")


def open_read_only(directory: Path) -> JobDirectory:
    opened = JobDirectory(directory, read_only=True)
    opened.load()
    return opened
