"""Takes a snapshot of the program when a function is first submitted to a pool.

The program keeps running while its calls wait, so jobs can't rely on its current state.  Instead
the pool creates a :class:`FunctionSnapshot`, which forks the program.  The processes that run
local jobs start from that idle *program copy*.  Several functions share one copy and its worker
processes, as long as nothing that they refer to has changed since the fork.

A function's *digest* is a hash of only the code and variables that it refers to, but its results
may depend on other parts of the program.  So the zip file that describes its jobs, their *archive*,
stores a *version*: a text with which a later run can tell whether the whole program has changed::

    FUNCTION_DIGEST FUNCTION_NUMBER PROGRAM_DIGEST CLOCK_READINGS
    __main__.RATE 5f0c...
    __main__.model 9a41...

The function number distinguishes functions with the same name.  The clock readings are the values
of variables such as ``started = time.time()``, which the function's digest ignores.  Each further
line has the name and the digest of one dependency of the function.
"""

from __future__ import annotations

import json
import os
import sys
from collections import Counter
from collections.abc import Callable, Iterable
from functools import cache
from glob import glob
from hashlib import sha256
from pathlib import Path
from typing import Any

from pyboinc.executor.call_reads import (
    Dependency,
    Reads,
    as_record,
    key_name_of_file,
    reads_of_modules,
    state_of,
)
from pyboinc.executor.function_version import VersionHeader
from pyboinc.executor.inherited_files import list_open_files
from pyboinc.executor.local.call_pickler import CallPickler
from pyboinc.executor.local.dependency_hashes import hash_process_settings
from pyboinc.executor.local.fresh_import import start_fresh_process
from pyboinc.executor.local.local_runner import LocalRunner, writable_directories
from pyboinc.executor.local.program_copy import CopiedFunction, ProgramCopy
from pyboinc.executor.local.recording.native_use import DATABASE_SUFFIXES, is_data_or_script
from pyboinc.executor.local.shared_generators import SharedGenerators
from pyboinc.executor.local.workers import WorkerOptions
from pyboinc.executor.pickles import has_wrapper_or_attributes, loads
from pyboinc.executor.program_calls import Arguments, PoolCall, split_callable
from pyboinc.executor.value_store import ValueStore
from pyboinc.jobs.jobdir.paths import ARCHIVES_DIRECTORY, PARTS_DIRECTORY, JobPaths
from pyboinc.master.caller import arguments_if_running
from pyboinc.reuse.keys.function_keys import function_dependencies, function_name
from pyboinc.reuse.keys.hashing import digest, text_of
from pyboinc.reuse.listener import LISTENER, STREAMS
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.reuse.record import ReadKind
from pyboinc.reuse.variables.process_settings import MODULES_WITH_SETTINGS
from pyboinc.shipping.analysis.file_digests import load_digests, save_digests, source_digest
from pyboinc.shipping.archive.job_kind import JobKind
from pyboinc.shipping.archive.packing import PackedArchive
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
from pyboinc.slave.calls import FUNCTION_VERSION_FILE
from pyboinc.slave.random_streams import Streams, inherited_states
from pyboinc.utils.filesystem import disk
from pyboinc.utils.introspection.ipython import history_database
from pyboinc.utils.introspection.user_code import users_file
from pyboinc.worker import copy_socket

IMPORTS_FILE = "imports.json"
"""The file in a local job's archive that lists the packages and extension modules that the program
had imported, each with its hash."""


class LiveFunction:
    """A function with the objects in memory that it depends on, and a runner for its local jobs.

    *initializer* is called once in each process that runs jobs.  *directory* is the job directory.
    """

    def __init__(
        self,
        function: Callable[..., Any],
        initializer: Callable[[], object] | None,
        directory: Path,
        runner_class: type[LocalRunner],
    ) -> None:
        self.directory = directory
        self.files_read = _read_by_program(str(directory))
        self.dependencies = function_dependencies(function, initializer)
        self.key_of_objects = self.dependencies.key()
        """The hash of the objects that the function refers to, without the files added below."""
        self.keys_of_objects = dict(self.dependencies.keys)
        # A filled cache, or an *opaque* object (one of a package with custom pickling), may hold
        # data that its hash does not cover.  That data may come from anything that the program has
        # read so far, so the function depends on all of it.
        for name, state in self.files_read.items():
            is_file = not name.startswith("$")  # the others are environment variables
            may_be_in_opaque_object = is_file and self.dependencies.special.has_opaque_objects
            if may_be_in_opaque_object or self.dependencies.special.may_hold_file_data:
                self.dependencies.keys[name] = digest(state.encode())

        streams = Streams(self.dependencies.special.generators)
        state_directory = str(JobPaths(directory).state)
        writable = writable_directories(directory)
        self.runner = runner_class(function, initializer, streams, state_directory, writable)
        if self.dependencies.special.has_database:
            self.runner.databases = list(PROGRAM_READS.databases.signatures)

    def keep_generators(self) -> None:
        """Leave random generators as they are for each call, and make results depend on seeds."""
        runner = self.runner
        runner.kept_states = inherited_states()
        special = self.dependencies.special
        keys = self.dependencies.keys
        keys["the setting keep_generators"] = digest(b"on")
        for name, seed in runner.random_streams.seeds.items():
            if seed and (name in runner.kept_states or name in special.generators):
                keys[f"the seed of {name}"] = digest(seed.encode())
        # A generator that has no name here is pickled with its state.
        special.generators = {}
        runner.random_streams = Streams({})

    def depend_on_files(self, patterns: Iterable[str]) -> None:
        """Make all results depend on the files that match *patterns*, or are below a match."""
        for pattern in patterns:
            matches = glob(pattern, root_dir=self.directory, recursive=True)
            matches += glob(f"{pattern}/**", root_dir=self.directory, recursive=True)
            for name in matches:
                if (self.directory / name).is_file():
                    state = state_of(Dependency(ReadKind.PATH, name), str(self.directory))
                    self.dependencies.keys[name] = digest(state.encode())


class FunctionSnapshot:
    """What a pool keeps about a function, as it was at its first call.

    The snapshot keeps no reference to *live*, so large data is freed when the program drops it.
    *number* distinguishes functions with the same name.  *call_counts* counts this run's calls by
    key.
    """

    runs_on_hosts = False
    is_packed = False
    """Whether jobs start from an archive with the program, rather than from its state here."""
    slave_source = ""
    """The slave script that a host runs for the ``local_archive``; empty if jobs are only local."""

    def __init__(self, live: LiveFunction, number: int, call_counts: Counter[bytes]) -> None:
        self.name = function_name(live.runner.function)
        self.state_directory = live.runner.state_directory
        self.has_initializer = live.runner.initializer is not None
        _, _, bound_keywords = split_callable(live.runner.function)
        self.has_bound_keywords = bool(bound_keywords)
        self.private_files = live.runner.private_files
        self.working_directory = os.getcwd()
        self.seeds = live.runner.random_streams.seeds
        """The seed of each random generator that the function uses, by name."""
        self.values = ValueStore(f"{self.state_directory}/{PARTS_DIRECTORY}")
        self.generators = SharedGenerators(
            live.runner.function,
            live.runner.random_streams,
            keeps_generators=live.runner.kept_states is not None,
        )
        self.pickler = CallPickler(
            live.runner.function, live.dependencies, self.values, call_counts, self.generators
        )
        self.version, self.version_without_comments = (
            _format_version(self.pickler.function_digest, number, live, program_digest)
            for program_digest in _hash_program(live)
        )
        imports = reads_of_modules(list(sys.modules), str(live.directory))
        self.local_archive = _local_archive(self.name, self.version, imports, self.slave_source)
        self.copy: ProgramCopy | None = None
        self.has_one_worker = False

    def start_copy(
        self, live: LiveFunction, options: WorkerOptions, latest: ProgramCopy | None
    ) -> None:
        """Reuse the pool's *latest* program copy if it can run this function, or else start one."""
        archive = self._archive_directory
        runner = live.runner
        function = CopiedFunction(
            archive, runner, live.dependencies, live.keys_of_objects, live.key_of_objects
        )
        # An existing program copy receives the function as a pickle, which duplicates the objects
        # that the function holds.  A decorator's wrapper may compare those with its module's
        # objects by identity, which would then fail.  So such a function needs a new fork.
        if (
            latest
            and not runner.private_files
            and not has_wrapper_or_attributes(runner.function)
            and latest.adopt(function)
        ):
            self.copy = latest
        else:
            self.copy = ProgramCopy(function, options, start_fresh_process)
        self.pickler.on_dependencies = self.copy.prepare_for_arguments

    def announce_copy(self) -> None:
        """Write the program copy's address into the job directory, whose lock must be held."""
        if self.copy is not None:
            with disk.wrap_os_errors("write to", self.state_directory):
                copy_socket.announce(self._archive_directory, self.copy.address)

    @property
    def _archive_directory(self) -> str:
        return f"{self.state_directory}/{ARCHIVES_DIRECTORY}/{self.local_archive.digest}"

    def encode_calls(self, function: Any, arguments: Iterable[Arguments]) -> list[PoolCall]:
        """Encode one call per item of *arguments* now, before the program can mutate them."""
        return self.pickler.pickle_calls(function, arguments)

    def arguments_of(self, call: PoolCall) -> Any:
        """Return the arguments of *call*, or ``()`` if they are encoded for hosts."""
        if isinstance(call.content, tuple):  # plain arguments, which are not pickled
            return call.content
        if type(call) is not PoolCall:  # calls for hosts are of a subclass
            return ()
        _, arguments, keywords, _ = loads(call.content)
        return arguments, keywords


def _local_archive(name: str, version: str, imports: Reads, source: str) -> PackedArchive:
    """Return the archive for local jobs.

    It holds only the version and the list of imports, because the program copy has the code.
    """
    files = {FUNCTION_VERSION_FILE: version, IMPORTS_FILE: json.dumps(as_record(imports))}
    slave = JobKind.LOCAL_CALLS.slave_name(name)
    if source:
        files[slave] = source
    data = uncompressed_zip({file: text.encode() for file, text in files.items()})
    return PackedArchive(
        digest=sha256(data).hexdigest(),
        data=data,
        slave=slave,
        members=(),
        modules=(),
        external=(),
        preload=(),
        data_files=(),
    )


def _format_version(
    function_digest: bytes, number: int, live: LiveFunction, program_digest: str
) -> str:
    dependencies = live.dependencies
    clock_readings = dependencies.special.clock_readings
    header = VersionHeader(function_digest.hex(), str(number), program_digest, str(clock_readings))
    lines = [" ".join(header)]
    lines += [f"{name} {value.hex()}" for name, value in sorted(dependencies.keys.items())]
    return "\n".join(lines) + "\n"


def _hash_program(live: LiveFunction) -> list[str]:
    """Hash what may affect any function: the user's source files and process-wide settings.

    A *setting* is global state of a module, such as a numerical precision.  PyBOINC can read the
    settings of only some modules (``MODULES_WITH_SETTINGS``).  But an unchanged program can set
    those of other modules differently only if it has other command-line arguments, or has read
    other files.  So if the function uses such a module, the arguments and the files are hashed too.

    Return two hashes; the second ignores the comments of the sources in the job directory.
    """
    paths = {users_file(module) for module in list(sys.modules.values())} - {""}
    sources = {path: Path(path).read_bytes() for path in sorted(paths) if os.path.isfile(path)}
    # Only parse the files in the job directory: whole packages elsewhere would take too long.
    sources_without_comments = [
        source_digest(path, data).encode() if path.startswith(str(live.directory)) else data
        for path, data in sources.items()
    ]
    inputs = []
    if live.dependencies.modules - MODULES_WITH_SETTINGS:
        script = getattr(sys.modules["__main__"], "__file__", None) or ""
        inputs.append(text_of((arguments_if_running(script), sorted(live.files_read.items()))))
    settings = hash_process_settings().values()
    return [
        digest(*settings, *code, *inputs).hex()
        for code in (sources.values(), sources_without_comments)
    ]


@cache
def _flush_native_reads_once() -> None:
    """Record the files that C libraries have opened in the program's own process.

    Pausing the listener makes it process its pending inotify events.  This is done only once,
    because later events also include the files that calls open.
    """
    with LISTENER.paused():
        pass


def _open_input_files() -> list[str]:
    """Return the files that are open for reading, except temporary ones without a name.

    The path that the system reports for those differs from run to run.
    """
    writable = (file.path for file in list_open_files(os.O_RDWR))
    return [
        *(file.path for file in list_open_files(os.O_RDONLY)),
        *filter(os.path.exists, writable),
    ]


def _read_by_program(job_directory: str) -> dict[str, str]:
    """Return the states of the files and ``$VARIABLES`` that the program has read, or has open.

    Files that it wrote are excluded, and so are databases, which calls may write to.
    """
    _flush_native_reads_once()
    opened = _open_input_files()
    paths = {*PROGRAM_READS.names[ReadKind.CONTENT], *filter(is_data_or_script, opened)}
    paths.difference_update(PROGRAM_READS.written, PROGRAM_READS.databases.signatures)
    if history := history_database():  # IPython has opened it before recording began
        paths.difference_update(history + suffix for suffix in DATABASE_SUFFIXES)
    files = [path for path in paths if not path.startswith(STREAMS)]

    variables = sorted(PROGRAM_READS.names[ReadKind.ENVIRONMENT])
    names = [path.removeprefix(f"{job_directory}/") for path in files]
    found = {key_name_of_file(name): Dependency(ReadKind.PATH, name) for name in names}
    found |= {f"${name}": Dependency(ReadKind.ENVIRONMENT, name) for name in variables}

    state_directory = JobPaths(Path(job_directory)).state
    # Load the cached digests, so that unchanged files are not hashed again.
    load_digests(state_directory)
    reads = {name: state_of(read, job_directory) for name, read in found.items()}
    if state_directory.exists():  # on the first run it does not exist yet
        save_digests(state_directory)
    return reads
