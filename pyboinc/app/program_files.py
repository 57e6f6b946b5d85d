"""Finds all files that a program needs: its modules, the data that these name, and ``include``."""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Mapping, Sequence
from hashlib import sha256
from pathlib import Path

from pyboinc.app.archive_size import TooMuchForHosts, check_member_count
from pyboinc.app.data_files import DataFiles
from pyboinc.app.discovery import Discovery
from pyboinc.app.include_patterns import IncludedFiles, is_master, masters_in
from pyboinc.app.may_travel import (
    PRIVATE_KEY_REASON,
    RequestedBy,
    fault_in_name,
    is_pyboinc_file,
    reason_not_to_send,
)
from pyboinc.app.output_paths import output_names
from pyboinc.app.path_expressions import results_left_behind
from pyboinc.app.user_classes import TYPES_FILE
from pyboinc.errors import ConfigurationError
from pyboinc.printed import pluralize, printable_line, shorten_list
from pyboinc.slave.files_left import STAYS_THERE

_SHELL_SCRIPT = re.compile(rb"#![^\n]*\b(ba|da|k|z)?sh\b")
"""It matches the first line of a shell script, whose name may not end with ``.sh``."""

_MAX_FILES_SHOWN = 5
"""Notes name only so many files that are not sent, and count the others."""


class ProgramFiles:
    """What a program needs: the modules of its *discovery*, and the data files that these name."""

    def __init__(self, discovery: Discovery) -> None:
        self.discovery = discovery
        self.name = discovery.relative(discovery.program)
        #: the data files that travel only because a text names them
        self.automatic_files: list[str] = []
        #: lines for the user, to be printed before the first job is made
        self.notes: list[str] = []
        self.data = DataFiles(discovery.root, discovery.start_folders)
        #: how many files are not sent although a text names them
        self._files_not_sent = 0
        #: the program, and others that it starts
        self._programs = [discovery]
        #: the modules whose texts were searched for data files
        self._searched: set[Path] = set()

    @property
    def files(self) -> dict[str, bytes]:
        """The contents of all files that travel, by their relative paths."""
        return self.discovery.files

    @property
    def is_of_master(self) -> bool:
        """Whether this is a master, which reads its data on this computer."""
        return bool(self.discovery.masters) and not self.discovery.is_slave

    def add(self, path: Path) -> None:
        """Add a file of the job directory; if it is a module, also what it imports.

        A master is added as data and not as a module, because an import of it would start its batch
        again.
        """
        if self.discovery.relative(path) not in self.files and (
            is_master(self.discovery.root, path) or not self.discovery.add_file(path)
        ):
            self._add_data_file(path)

    def _add_data_file(self, path: Path, name: str = "") -> None:
        data = self.discovery.read(path, name)
        if path.suffix == ".sh" or _SHELL_SCRIPT.match(data):
            self.data.add_from_script(data.decode(errors="replace"), path)

    def _find_named_data(self) -> None:
        """Search the modules that were read since the last call for names of data files."""
        for module in [module for program in self._programs for module in program.parsed_modules]:
            if not module.is_of_master and module.path not in self._searched:
                self._searched.add(module.path)
                self.data.add_from_module(module.tree, module.path)

    def learn_from_masters(self) -> None:
        """Learn from the masters by which package name they import, and which files they write."""
        for path, tree in masters_in(self.discovery.root):
            self.discovery.learn_package(tree)
            self._find_named_data()
            self.data.add_from_master(tree, path)
            modules = [
                module.tree for module in self.discovery.parsed_modules if not module.is_of_master
            ]
            self._exclude_outputs(output_names([tree, *modules]))
            if self.data.has_files_found_by_pattern():
                self._learn_from_modules_of(path)

    def _exclude_outputs(self, names: Container[str]) -> None:
        """Leave out the files that variables and items with these *names* have, as outputs."""
        for module in self.discovery.parsed_modules if names else ():
            if not module.is_of_master:
                self.data.add_outputs(names, module.tree, module.path)

    def _learn_from_modules_of(self, master: Path) -> None:
        try:
            discovery = Discovery(self.discovery.root, self.discovery.relative(master))
        except ConfigurationError:
            return  # if this master is run, it will report the error
        for module in discovery.parsed_modules[1:]:
            self.data.add_from_masters_module(module.tree, module.path)

    def add_named_data(self, matched: Container[Path] = ()) -> None:
        """Add the data files that the program and its modules name in their texts.

        A pattern in ``include`` has matched those in *matched*, which alone was not enough to send
        them.  Nothing is added for a master: it reads its files on this computer, and gives jobs
        their part as input.
        """
        if self.is_of_master:
            return
        seen_names: set[str] = set()
        self._find_named_data()
        while new_names := (read := self.data.files_read()).keys() - seen_names:
            check_member_count(len(self.files) + len(new_names))
            seen_names |= new_names
            for name in sorted(new_names):
                path = read[name]
                if self._rename_if_included(name, path) or is_pyboinc_file(name):
                    continue
                requested_by = RequestedBy.TEXT
                if path in matched:
                    requested_by |= RequestedBy.PATTERN
                self._note_named_file(name, self._add_named_file(name, path, requested_by))
            self._find_named_data()  # programs that were added now may name more files
        if self._files_not_sent > _MAX_FILES_SHOWN:
            count_text = pluralize(self._files_not_sent - _MAX_FILES_SHOWN, "more file")
            self.notes.append(f"{self.name} names {count_text} that are not sent")
        if self.automatic_files:
            size = sum(len(self.files[name]) for name in self.automatic_files)
            names_text = shorten_list([*map(printable_line, self.automatic_files)], 3)
            self.notes.append(f"{self.name} takes along {names_text} ({size:,} bytes)")

    def _note_named_file(self, name: str, reason: str | None) -> None:
        """Note that the file *name* travels, or the *reason* why it does not."""
        if reason is None:
            self.automatic_files.append(name)
            return
        self._files_not_sent += 1
        if self._files_not_sent <= _MAX_FILES_SHOWN:
            note = f"{self.name} names {name}, which is not sent: {reason}"
            self.notes.append(printable_line(note))

    def _rename_if_included(self, name: str, path: Path) -> bool:
        """Return whether the file *path* travels already.

        If so, it gets the *name* that the text has for it, which may be another spelling.
        """
        on_disk, executable = self.discovery.relative(path), self.discovery.executable
        if on_disk != name and on_disk in self.files and path.suffix != ".py":
            self.files[name] = self.files.pop(on_disk)
            if on_disk in executable:
                executable.remove(on_disk)
                executable.add(name)
        return name in self.files or on_disk in self.files

    def _add_named_file(self, name: str, path: Path, requested_by: RequestedBy) -> str | None:
        """Add a file that a text calls *name*; return why it can't travel, or None if it can."""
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
        """Add a note if the slave writes results into files, because these stay on the host."""
        program = self.discovery.parsed_modules[0]
        if not program.is_of_master and (patterns := results_left_behind(program.tree)):
            names_text = shorten_list([*map(printable_line, patterns)], 3)
            self.notes.append(f"{self.name} writes {names_text}, {STAYS_THERE}")


def _reason_not_to_send_named(name: str, path: Path, requested_by: RequestedBy) -> str | None:
    """Return why the file *path*, which a text calls *name*, can't travel; None if it can."""
    if reason := reason_not_to_send(name, path, requested_by):
        advice = f'; if hosts are to have it: include = ["{name}"] in pyboinc.toml'
        return reason if reason == PRIVATE_KEY_REASON else reason + advice
    return fault_in_name(name)


def find_program_files(
    job_directory: Path, program: str, include: Sequence[str] = ()
) -> ProgramFiles:
    """Find all files that *program* needs, and those of *include*."""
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
    """Return a phrase for each file of *programs* whose SHA-256 is not the *recorded* one.

    A new data file that a slave names does not count as a change, because the jobs have failed
    without it or did not need it.  A file that exists, but does not travel any more, does not count
    either.
    """
    current: dict[str, str] = {}
    automatic_files: set[str] = set()
    for program in programs:
        program_files = find_program_files(job_directory, program, include)
        current |= {name: sha256(data).hexdigest() for name, data in program_files.files.items()}
        automatic_files |= {*program_files.automatic_files}
    changes = {
        name: "changed" for name in recorded.keys() & current if recorded[name] != current[name]
    }
    changes |= dict.fromkeys(current.keys() - recorded - automatic_files, "is new")
    changes |= {
        name: "is gone" for name in recorded.keys() - current if not (job_directory / name).exists()
    }
    return [f"{name} {change}" for name, change in sorted(changes.items())]
