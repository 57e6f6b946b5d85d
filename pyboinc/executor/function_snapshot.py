"""Takes a snapshot of the program when a function is first submitted to an ``Executor``.

The program keeps running while its calls wait, so jobs can't rely on its current state.  Instead it
is forked once per function, and each local job is forked from that idle *copy*.  The snapshot also
records the *edition*, a text that identifies this version of the program to later runs.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

from pyboinc.app.bundle import Bundle
from pyboinc.app.zip_writer import uncompressed_zip
from pyboinc.executor.call_pickler import CallPickler, hash_dependencies
from pyboinc.executor.editions import format_edition
from pyboinc.executor.fresh_import import start_fresh_process
from pyboinc.executor.local_runner import LocalRunner, writable_directories
from pyboinc.executor.program_calls import Arguments, Call
from pyboinc.reuse.call_recorder import read_by_program
from pyboinc.reuse.function_keys import function_name, reach
from pyboinc.reuse.hashing import digest
from pyboinc.slave.calls import EDITION_FILE
from pyboinc.slave.calls.random_streams import Streams
from pyboinc.worker.keeper import PROGRAM_SLAVE_ENDING
from pyboinc.worker.program_copy import ProgramCopy


class LiveFunction:
    """A function with the live objects that it depends on, and a runner for its local jobs.

    *initializer* is called at the start of each job.  *directory* is the job directory.
    """

    def __init__(
        self,
        function: Callable[..., Any],
        initializer: Callable[[], object] | None,
        directory: Path,
        runner_class: type[LocalRunner],
    ) -> None:
        self.function = function
        self.initializer = initializer
        self.directory = directory
        self.files_read = read_by_program(str(directory))
        self.dependencies = reach(function, initializer)
        if self.dependencies.hides_files:  # a cache may hold the content of any file read so far
            for name, state in self.files_read.items():
                self.dependencies.keys[name] = digest(state.encode())
        self.runner = runner_class(
            function,
            initializer,
            Streams(self.dependencies.generators),
            str(directory / ".pyboinc"),
            writable_directories(directory),
        )


class FunctionSnapshot:
    """A function as it was at its first call.

    It keeps no reference to *live*, so large data is freed when the program drops it.  *number*
    tells functions of the same name apart.  *call_counts* counts this run's calls by key.
    """

    def __init__(self, live: LiveFunction, number: int, call_counts: Counter[bytes]) -> None:
        function_digest = hash_dependencies(live.dependencies)
        self.name = function_name(live.function)
        self.state_directory = live.runner.state_directory
        self.seeds = live.runner.random_streams.seeds
        """The seed of each random generator that the function uses, by name."""
        self.edition = format_edition(function_digest, number, live.dependencies, live.files_read)
        self.local_archive = _local_archive(self.name, self.edition)
        self._pickler = CallPickler(
            live.function,
            function_digest,
            live.dependencies.names_read,
            self.state_directory,
            call_counts,
        )
        self._copy: ProgramCopy | None = None

    def fork_copy(self, live: LiveFunction) -> None:
        """Fork the copy of the program."""
        self._copy = ProgramCopy(
            f"{self.state_directory}/bundles/{self.local_archive.digest}",
            live.runner,
            list(live.dependencies.locks.values()),
            partial(start_fresh_process, live.runner, live.dependencies),
        )

    def kill_copy(self) -> None:
        """Kill the copy, once no more calls are expected."""
        if self._copy:
            self._copy.kill()

    def encode_calls(self, function: Any, arguments: Iterable[Arguments]) -> list[Call]:
        """Encode one call per item of *arguments* now, before the program can mutate them."""
        return self._pickler.pickle_calls(function, arguments)


def _local_archive(name: str, edition: str) -> Bundle:
    """Return the archive for local jobs.  It holds only the edition: the copy has the code."""
    data = uncompressed_zip({EDITION_FILE: edition.encode()})
    return Bundle(
        digest=sha256(data).hexdigest(),
        data=data,
        slave=f"{name}{PROGRAM_SLAVE_ENDING}",
        members=(),
        modules=(),
        external=(),
        preload=(),
        data_files=(),
    )
