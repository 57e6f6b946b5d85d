"""Collects the files to send with a program: its modules, their data files, and ``include``.

The program is normally a slave, which runs on hosts.  The masters (programs that submit jobs) in
the job directory are read too, so that their output files are not mistaken for the slave's data.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Mapping, Sequence
from hashlib import sha256
from pathlib import Path

from pyboinc.app.archive_size import TooMuchForHosts, check_member_count
from pyboinc.app.data_files import DataFiles
from pyboinc.app.discovery import Discovery
from pyboinc.app.include_patterns import IncludedFiles, is_master, masters_in
from pyboinc.app.output_paths import output_names
from pyboinc.app.path_expressions import results_left_behind
from pyboinc.app.send_policy import (
    PRIVATE_KEY_REASON,
    RequestedBy,
    fault_in_name,
    is_pyboinc_file,
    reason_not_to_send,
)
from pyboinc.app.user_classes import TYPES_FILE
from pyboinc.errors import ConfigurationError
from pyboinc.printed import pluralize, printable_line, shorten_list
from pyboinc.slave.files_left import STAYS_THERE

_SHELL_SHEBANG_PATTERN = re.compile(rb"#![^\n]*\b(ba|da|k|z)?sh\b")
"""Matches the shebang line of a shell script, whose name need not end with ``.sh``."""

_MAX_FILES_SHOWN = 5
"""How many unsent files get a note of their own; the rest are only counted."""


class ProgramFiles:
    """The modules of a program, found by *discovery*, and the data files that they refer to."""

    def __init__(self, discovery: Discovery) -> None:
        self.discovery = discovery
        self.name = discovery.relative(discovery.program)
        #: the data files that are sent only because the source refers to them
        self.automatic_files: list[str] = []
        #: messages to show the user before the first job is created
        self.notes: list[str] = []
        self.data = DataFiles(discovery.root, discovery.start_folders)
        #: how many files the source refers to that are not sent
        self._unsent_count = 0
        #: the program, and the other Python programs that it starts
        self._programs = [discovery]
        #: the modules that have already been searched for data files
        self._searched: set[Path] = set()

    @property
    def files(self) -> dict[str, bytes]:
        """The contents of all files to send, by their relative paths."""
        return self.discovery.files

    @property
    def is_of_master(self) -> bool:
        """Whether the program is a master and not a slave, and so reads its data locally."""
        return bool(self.discovery.masters) and not self.discovery.is_slave

    def add(self, path: Path) -> None:
        """Add a file from the job directory and, if it is a module, everything that it imports.

        A master is added as data, because importing it would submit its jobs again.
        """
        if self.discovery.relative(path) in self.files:
            return
        if is_master(self.discovery.root, path) or not self.discovery.add_file(path):
            self._add_data_file(path)

    def _add_data_file(self, path: Path, name: str | None = None) -> None:
        data = self.discovery.read(path, name)
        if path.suffix == ".sh" or _SHELL_SHEBANG_PATTERN.match(data):
            self.data.add_from_script(data.decode(errors="replace"), path)

    def _find_named_data(self) -> None:
        """Search the modules that were read since the last call for names of data files."""
        for program in self._programs:
            for module in program.slave_modules:
                if module.path not in self._searched:
                    self._searched.add(module.path)
                    self.data.add_from_module(module.tree, module.path)

    def learn_from_masters(self) -> None:
        """Read the masters to find the job directory's package name and the files they write."""
        for path, tree in masters_in(self.discovery.root):
            self.discovery.learn_package(tree)
            self._find_named_data()
            self.data.add_from_master(tree, path)
            slave_trees = [module.tree for module in self.discovery.slave_modules]
            if names := output_names([tree, *slave_trees]):
                for module in self.discovery.slave_modules:
                    self.data.add_outputs(names, module.tree, module.path)
            if self.data.found_by_pattern:
                self._learn_from_modules_of(path)

    def _learn_from_modules_of(self, master: Path) -> None:
        try:
            discovery = Discovery(self.discovery.root, self.discovery.relative(master))
        except ConfigurationError:
            return  # if this master is run, it will report the error
        for module in discovery.parsed_modules[1:]:
            self.data.add_from_masters_module(module.tree, module.path)

    def add_named_data(self, matched: Container[Path] = ()) -> None:
        """Add the data files that the source of the program and its modules refers to.

        *matched* holds the files that match an ``include`` pattern but need a reference in the
        source as well.  Nothing is added for a master, which reads its files locally.
        """
        if self.is_of_master:
            return
        seen_names: set[str] = set()
        while True:  # a file may be a program or script, which refers to more files
            self._find_named_data()
            files_read = self.data.files_read()
            new_names = files_read.keys() - seen_names
            if not new_names:
                break
            check_member_count(len(self.files) + len(new_names))
            seen_names |= new_names
            for name in sorted(new_names):
                self._add_or_explain(name, files_read[name], matched)
        self._add_summary_notes()

    def _add_summary_notes(self) -> None:
        """Count the unsent files that got no note, and list the files that are sent."""
        if self._unsent_count > _MAX_FILES_SHOWN:
            count_text = pluralize(self._unsent_count - _MAX_FILES_SHOWN, "more file")
            self.notes.append(f"{self.name} names {count_text} that are not sent")
        if self.automatic_files:
            size = sum(len(self.files[name]) for name in self.automatic_files)
            names = _format_names(self.automatic_files)
            self.notes.append(f"{self.name} takes along {names} ({size:,} bytes)")

    def _add_or_explain(self, name: str, path: Path, matched: Container[Path]) -> None:
        """Add the file that the source calls *name*, or else a note on why it is not sent."""
        self._adopt_spelling(name, path)
        is_added = name in self.files or self.discovery.relative(path) in self.files
        if is_added or is_pyboinc_file(name):
            return
        requested_by = RequestedBy.SOURCE
        if path in matched:
            requested_by |= RequestedBy.PATTERN
        reason = self._add_named_file(name, path, requested_by)
        if reason is None:
            self.automatic_files.append(name)
            return
        self._unsent_count += 1
        if self._unsent_count <= _MAX_FILES_SHOWN:
            note = f"{self.name} names {name}, which is not sent: {reason}"
            self.notes.append(printable_line(note))

    def _adopt_spelling(self, name: str, path: Path) -> None:
        """If *path* was added under its spelling on disk, rename it to the source's *name*."""
        on_disk = self.discovery.relative(path)
        executable = self.discovery.executable
        if on_disk != name and on_disk in self.files and path.suffix != ".py":
            self.files[name] = self.files.pop(on_disk)
            if on_disk in executable:
                executable.remove(on_disk)
                executable.add(name)

    def _add_named_file(self, name: str, path: Path, requested_by: RequestedBy) -> str | None:
        """Add the file that the source calls *name*; return why it can't be sent, or None."""
        if reason := _reason_not_to_send_named(name, path, requested_by):
            return reason
        try:
            if path.suffix != ".py":
                self._add_data_file(path, name)
                return None
            # The slave starts this program, so it needs what the program imports.
            program = Discovery(self.discovery.root, self.discovery.relative(path))
            if program.masters:
                return "it is a master"
        except TooMuchForHosts:
            raise
        except ConfigurationError as error:
            return str(error)
        self._programs.append(program)
        for file_name, data in program.files.items():
            self.files.setdefault(file_name, data)
        self.discovery.executable |= program.executable
        return None

    def note_written_results(self) -> None:
        """Add a note if the slave writes results to files, which are left behind on the host."""
        program = self.discovery.parsed_modules[0]
        if not program.is_of_master and (patterns := results_left_behind(program.tree)):
            self.notes.append(f"{self.name} writes {_format_names(patterns)}, {STAYS_THERE}")


def _format_names(names: Iterable[str]) -> str:
    return shorten_list([printable_line(name) for name in names], max_shown=3)


def _reason_not_to_send_named(name: str, path: Path, requested_by: RequestedBy) -> str | None:
    """Return why the file that the source calls *name* can't be sent, with advice, or None."""
    if reason := reason_not_to_send(name, path, requested_by):
        advice = f'; if hosts are to have it: include = ["{name}"] in pyboinc.toml'
        return reason if reason == PRIVATE_KEY_REASON else reason + advice
    return fault_in_name(name)


def find_program_files(
    job_directory: Path, program: str, include: Sequence[str] = ()
) -> ProgramFiles:
    """Find all files that *program* needs, plus the files matched by *include*."""
    program_files = ProgramFiles(Discovery(Path(job_directory), program))
    root = program_files.discovery.root
    types = root / TYPES_FILE
    if types.is_file():  # the slave needs the class of its input even if it never names it
        program_files.add(types)
    included = IncludedFiles(root, include)
    check_member_count(len(included.files))
    for path in included.files:
        program_files.add(path)
    program_files.learn_from_masters()
    program_files.add_named_data(matched=included.files_left_out)
    if note := included.note_on_files_left_out(program_files.files):
        program_files.notes.append(note)
    for name in program_files.files:
        if fault := fault_in_name(name):
            raise ConfigurationError(f"{printable_line(name)} can not be sent to hosts: {fault}")
    return program_files


def describe_changes_since(
    recorded: Mapping[str, str],
    job_directory: Path,
    programs: Iterable[str],
    include: Sequence[str] = (),
) -> list[str]:
    """Describe each file of *programs* that differs from the SHA-256 digests in *recorded*.

    A newly found data file is not a change, because earlier jobs either failed without it or did
    not need it.  Neither is a file that still exists but is no longer sent.
    """
    current: dict[str, str] = {}
    automatic_files: set[str] = set()
    for program in programs:
        program_files = find_program_files(job_directory, program, include)
        current |= {name: sha256(data).hexdigest() for name, data in program_files.files.items()}
        automatic_files |= set(program_files.automatic_files)
    changes = []
    for name in sorted(recorded.keys() | current.keys()):
        if name not in recorded:
            if name not in automatic_files:
                changes.append(f"{name} is new")
        elif name not in current:
            if not (job_directory / name).exists():
                changes.append(f"{name} is gone")
        elif recorded[name] != current[name]:
            changes.append(f"{name} changed")
    return changes
