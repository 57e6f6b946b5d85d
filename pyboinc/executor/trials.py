"""Runs *trials*: local test jobs that show whether a function will work for volunteers.

The same calls run twice: *here*, in a fork of the user's program, and *there*, in a sandbox that
has only what a volunteer's computer would receive.  ``volunteer_call_queue.py`` compares the two.
"""

from __future__ import annotations

import math
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pyboinc import codec
from pyboinc.app.bundle import Bundle
from pyboinc.backends.local import choose_isolation
from pyboinc.config import Settings
from pyboinc.errors import ConfigurationError, EncodeError, RejectedResult
from pyboinc.executor import surroundings
from pyboinc.executor.call_encoder import AllClasses
from pyboinc.executor.local_runner import MAX_TRIAL_SECONDS
from pyboinc.executor.program_calls import JobOutput
from pyboinc.executor.surroundings import PACKAGE_SEPARATOR
from pyboinc.printed import excerpt, shorten_list
from pyboinc.reuse.object_keys import key_of
from pyboinc.slave import OUTPUT
from pyboinc.slave.calls.call_runner import CALLS_BUDGET
from pyboinc.worker.run_request import RunRequest
from pyboinc.worker.slots import STDERR
from pyboinc.worker.worker import EndedInstance, Worker

_MAX_NAMES_SHOWN = 3


@dataclass
class Trial:
    """The outcome of one trial job."""

    name: str
    """The name of the function."""
    output: JobOutput
    surroundings: dict[str, str]
    """Hashes of the variables and settings that the function may depend on, by name."""
    seconds: float
    stderr: str

    @property
    def was_cut_short(self) -> bool:
        """Whether the job was interrupted by the time limit."""
        return self.seconds >= MAX_TRIAL_SECONDS

    def difference(self, there: Trial) -> str | None:
        """Describe how these results differ from those of the sandboxed trial; None if equal."""
        # A forked job ends early, after the first call that writes files.
        calls_done = min(len(self.output.results), len(there.output.results))
        for number in range(calls_done):
            error = there.output.exceptions.get(number)
            if self.was_cut_short and not error:
                continue
            result_here = self.output.result_or_error(number)
            if _is_same_value(result_here, there.output.result_or_error(number)):
                continue
            if isinstance(error, EncodeError):
                return str(error)
            if error and error.__cause__:
                traceback_text = error.__cause__.args[0].rstrip()
                return f"{self.name}() fails there{self._likely_cause(there)}\n{traceback_text}"
            text_here = _result_text(self.output, number)
            text_there = _result_text(there.output, number)
            cause = self._likely_cause(there)
            return f"{self.name}() gives {text_here} here, and {text_there} there{cause}"
        return None

    def _differing_surroundings(self, there: Trial) -> list[str]:
        keys, keys_there = self.surroundings, there.surroundings
        return [name for name in keys if name in keys_there and keys[name] != keys_there[name]]

    def differing_package_settings(self, there: Trial) -> list[tuple[str, str]]:
        """Return ``(module, name)`` for each variable of an installed package that differs."""
        names = (name.partition(PACKAGE_SEPARATOR) for name in self._differing_surroundings(there))
        return [(module, variable) for module, separator, variable in names if separator]

    def _likely_cause(self, there: Trial) -> str:
        names = [name.removeprefix("__main__.") for name in self._differing_surroundings(there)]
        if not names:
            return ""
        variables = shorten_list(names, _MAX_NAMES_SHOWN)
        return (
            f", where {variables} has another value: set it above `if __name__`, or give it to the "
            "function as an argument"
        )


def _is_same_value(first: Any, second: Any) -> bool:
    """Whether two results are equal; equal tables may have different hashes."""
    if key_of(first) == key_of(second):
        return True
    classes = AllClasses({})
    try:
        data = [codec.encode(item, "a result", classes, CALLS_BUDGET) for item in (first, second)]
        return codec.same_value(data[0], data[1], classes, CALLS_BUDGET)
    except (EncodeError, RejectedResult):
        return False


def _result_text(output: JobOutput, number: int) -> str:
    value = output.result_or_error(number)
    try:
        return excerpt(value if number in output.exceptions else repr(value))
    except Exception:  # noqa: BLE001  # the user's __repr__ failed, or an int is too long to print
        return f"another {type(value).__name__}"


class Trials:
    """Runs trial jobs for the function called *name*.

    *unpack* decodes a job's output.  *stop_if_asked* is called periodically while a job runs.
    """

    def __init__(
        self,
        name: str,
        settings: Settings,
        unpack: Callable[[Any], JobOutput],
        stop_if_asked: Callable[[], object],
    ) -> None:
        self._name = name
        self._settings = settings
        #: False in a simulation, whose outcome must depend on the seed alone
        self.are_timed = settings.backend != "simulated"
        self._unpack = unpack
        self._stop_if_asked = stop_if_asked

    def run(self, archive: Bundle, job_input: bytes, state_folder: str | None = None) -> Trial:
        """Run one job with this *archive* and input, and wait for it.

        If the job directory's *state_folder* is given, the job is a fork of the program.  Otherwise
        it runs in the sandbox.
        """
        settings = self._settings
        is_fork = state_folder is not None
        # A fork inherits all of the program's memory, so it gets no limit.
        memory = math.inf if is_fork else settings.memory
        preload = () if is_fork else ("pyboinc.executor.trial_sandbox",)
        with tempfile.TemporaryDirectory(
            prefix="pyboinc-try-", ignore_cleanup_errors=True
        ) as folder:
            path = Path(state_folder or folder, "bundles", f"{archive.digest}.zip")
            if not is_fork:
                path.parent.mkdir()
                path.write_bytes(archive.data)
            worker = Worker(choose_isolation(settings.isolation), preload)
            slot = f"{folder}/slot"
            try:
                limits = 2.0 * MAX_TRIAL_SECONDS, memory, settings.disk, settings.max_output
                worker.start(RunRequest("try", slot, str(path), archive.slave, job_input, *limits))
                return self._read_trial(slot, self._wait_for_end(worker))
            finally:
                worker.close()

    def _read_trial(self, slot: str, ended: EndedInstance) -> Trial:
        """Read a job's output from its *slot*; raise ``ConfigurationError`` if the job failed."""
        if ended.reason == "time limit":
            return Trial(self._name, JobOutput([], {}, []), {}, ended.elapsed, "")
        stderr_path = Path(slot, STDERR)  # missing if the job wrote nothing
        stderr = stderr_path.read_text(errors="replace").rstrip() if stderr_path.exists() else ""
        if ended.exit_status:
            cause = f"{ended.reason} reached" if ended.reason else stderr
            raise ConfigurationError(f"{self._name}() fails as a volunteer's job: {cause}")
        data = Path(slot, OUTPUT).read_bytes()
        output = self._unpack(codec.decode(data, codec.Registry({}), CALLS_BUDGET))
        return Trial(self._name, output, surroundings.read(slot), ended.elapsed, stderr)

    def _wait_for_end(self, worker: Worker) -> EndedInstance:
        while not (ended := worker.reports()):
            self._stop_if_asked()
            worker.wait(0.2)
        return ended[0]
