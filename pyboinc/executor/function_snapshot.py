"""Takes a snapshot of the program when a function is first submitted to an ``Executor``.

The program keeps running while its calls wait, so jobs can't rely on its current state.  Instead it
is forked once per function, and each local job is forked from that idle *copy*.

A function's digest covers only the code and variables that it refers to, but its results may depend
on more.  So every job's archive stores the *edition*, a text that identifies the version of the
whole program to later runs::

    FUNCTION_DIGEST FUNCTION_NUMBER PROGRAM_DIGEST CLOCK_READINGS
    __main__.RATE 5f0c...
    __main__.model 9a41...

The function number tells functions of the same name apart.  Each further line has the name and the
digest of one dependency of the function.
"""

from __future__ import annotations

import os
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Set
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

from pyboinc.app.bundle import Bundle
from pyboinc.app.zip_writer import uncompressed_zip
from pyboinc.executor.call_pickler import CallPickler
from pyboinc.executor.call_reads import Reads
from pyboinc.executor.call_recorder import read_by_program
from pyboinc.executor.fresh_import import start_fresh_process
from pyboinc.executor.local_runner import LocalRunner, writable_directories
from pyboinc.executor.program_calls import Arguments, Call
from pyboinc.executor.program_copy import ProgramCopy
from pyboinc.executor.surroundings import hash_process_settings
from pyboinc.master.caller import arguments_if_running
from pyboinc.reuse.function_keys import function_name, reach
from pyboinc.reuse.hashing import digest, text_of
from pyboinc.reuse.process_settings import MODULES_WITH_SETTINGS
from pyboinc.slave.calls import EDITION_FILE
from pyboinc.slave.calls.random_streams import Streams
from pyboinc.users_files import users_file
from pyboinc.worker.keeper import PROGRAM_SLAVE_ENDING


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
        self.directory = directory
        self.files_read = read_by_program(str(directory))
        self.dependencies = reach(function, initializer)
        if self.dependencies.may_hold_file_data:  # of any file that has been read so far
            for name, state in self.files_read.items():
                self.dependencies.keys[name] = digest(state.encode())
        streams, state = Streams(self.dependencies.generators), str(directory / ".pyboinc")
        writable = writable_directories(directory)
        self.runner = runner_class(function, initializer, streams, state, writable)


class FunctionSnapshot:
    """A function as it was at its first call.

    It keeps no reference to *live*, so large data is freed when the program drops it.  *number*
    tells functions of the same name apart.  *call_counts* counts this run's calls by key.
    """

    def __init__(self, live: LiveFunction, number: int, call_counts: Counter[bytes]) -> None:
        self.name = function_name(live.runner.function)
        self.state_directory = live.runner.state_directory
        self.seeds = live.runner.random_streams.seeds
        """The seed of each random generator that the function uses, by name."""
        parts = f"{self.state_directory}/parts"
        self._pickler = CallPickler(live.runner.function, live.dependencies, parts, call_counts)
        self.edition = _format_edition(self._pickler.function_digest, number, live)
        self.local_archive = _local_archive(self.name, self.edition)
        self._copy: ProgramCopy | None = None

    def fork_copy(self, live: LiveFunction) -> None:
        self._copy = ProgramCopy(
            f"{self.state_directory}/bundles/{self.local_archive.digest}",
            live.runner,
            list(live.dependencies.locks.values()),
            partial(start_fresh_process, live.runner, live.dependencies),
        )

    def kill_copy(self) -> None:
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


def _format_edition(function_digest: bytes, number: int, live: LiveFunction) -> str:
    dependencies = live.dependencies
    program_digest = _hash_program(dependencies.modules, live.files_read)
    lines = [f"{function_digest.hex()} {number} {program_digest} {dependencies.clock_readings}"]
    lines += [f"{name} {value.hex()}" for name, value in sorted(dependencies.keys.items())]
    return "\n".join(lines) + "\n"


def changed_dependencies(old_edition: str, new_edition: str) -> list[str]:
    old_lines = set(old_edition.splitlines()[1:])
    new_lines = new_edition.splitlines()[1:]
    return [line.rpartition(" ")[0] for line in new_lines if line not in old_lines]


def _hash_program(modules: Set[str], reads: Reads) -> str:
    """Hash what may affect any function: the user's source files and process-wide settings.

    The options of arbitrary *modules* can't be enumerated, but a program that sets them differently
    must have other command-line arguments or must have read other files.  So both are hashed too if
    the function uses a module whose settings are not tracked.
    """
    paths = {users_file(module) for module in list(sys.modules.values())} - {""}
    contents = [Path(path).read_bytes() for path in sorted(paths) if os.path.isfile(path)]
    if modules - MODULES_WITH_SETTINGS:
        script = getattr(sys.modules["__main__"], "__file__", None) or ""
        contents.append(text_of((arguments_if_running(script), sorted(reads.items()))))
    return digest(*hash_process_settings().values(), *contents).hex()
