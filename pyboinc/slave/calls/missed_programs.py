"""Observes which programs a call tries to start, although its host does not have them.

A shell's "not found" may be captured or discarded, and the text of a command does not tell which of
its words are started.  So each word that is no program on this host gets a *shim*: a script on
``PATH`` that logs its name, and then fails as the shell would.
"""

from __future__ import annotations

import os
import re
from contextlib import contextmanager, suppress
from shutil import which
from typing import Container, Iterable, Iterator

from pyboinc.slave.files import read_bytes, write_atomically
from pyboinc.slave.job_environment import COMMANDS_DIRECTORY
from pyboinc.slave.users_programs import expose

from .callers import is_called_by_user
from .commands import ParsedCommand
from .unsent_files import path_exists

_SHIM_FILE = ".shim"
_LOG_FILE = ".not-found"
# The command may have extended PATH, so the shim searches that first.
_SHIM = rf"""#!/bin/sh
IFS=:
for pyboinc_path in $PATH; do
    pyboinc_path=${{pyboinc_path:-.}}/${{0##*/}}
    [ -f "$pyboinc_path" ] && [ -x "$pyboinc_path" ] && ! [ "$pyboinc_path" -ef "$0" ] &&
        exec "$pyboinc_path" "$@"
done
echo "${{0##*/}}" >> "${{0%/*}}/{_LOG_FILE}"
echo "sh: ${{0##*/}}: not found" >&2
exit 127
""".encode()

_LOOKUP_COMMANDS = frozenset({"command", "hash", "type", "whereis", "which"})
"""These would take a shim for the program, so a command with one of them gets no shims."""

_SOURCE_COMMANDS = (".", "source")
"""These search ``PATH`` for a file before they look in the working directory."""

_NAME_PATTERN = re.compile(r"(?=.*[A-Za-z])\w[\w.+-]{0,99}", re.ASCII)
_MAX_SHIMS = 500


def remove_shims(slot: str) -> None:
    """Remove the shims of the job in *slot*, which are the only links among its commands."""
    with suppress(FileNotFoundError):
        for entry in list(os.scandir(os.path.join(slot, COMMANDS_DIRECTORY))):
            if entry.is_symlink():
                os.unlink(entry.path)


class MissedPrograms:
    """Watches the job in *slot*.  The user has the *listed* programs, and code below *root*."""

    def __init__(self, slot: str, root: str, listed: Container[str]) -> None:
        self._slot = slot
        self._root = root
        self._listed = listed
        self._directory = os.path.join(slot, COMMANDS_DIRECTORY)
        self._has_shims = False
        self._attempted: set[str] = set()
        self._of_initializer: set[str] = set()
        self.not_found: set[str] = set()
        """The programs that a subprocess has not found, or for which the call has failed."""
        self.absent: set[str] = set()
        """Other missing programs in its commands, which it may not need."""

    @contextmanager
    def watching(self, is_initializer: bool = False) -> Iterator[None]:
        self._take_log()  # what the import has computed is replaced by the sent variables
        self._attempted.clear()
        self.absent.clear()
        self.not_found = set(self._of_initializer)
        try:
            yield
        except BaseException as error:
            self.not_found.update(name for name in self._attempted if _is_caused_by(error, name))
            raise
        finally:
            self.not_found.update(self._take_log())
            if is_initializer:
                self._of_initializer = self.not_found

    def on_command(self, command: ParsedCommand) -> None:
        words = [*command.words, *command.words_of_scripts()]
        words = [part for word in words for part in _split_substitution(word)]
        if not _LOOKUP_COMMANDS.isdisjoint(words):
            remove_shims(self._slot)
        missing = self._find_missing(command, words)
        if command.executable in missing:  # Python raises, and the call may handle that
            self._attempted.add(command.executable)
            if is_called_by_user(self._root):
                self.absent.add(command.executable)
            return
        names = [word for word in missing if not os.path.isabs(word)][:_MAX_SHIMS]
        can_observe = self._directory in command.search_path.split(os.pathsep)
        if can_observe and _LOOKUP_COMMANDS.isdisjoint(words) and self._add_shims(names):
            missing = [word for word in missing if word not in names]
        first = set(words[:1]) - _LOOKUP_COMMANDS - {"cd"}  # on macOS, those are programs too
        self.absent.update(word for word in missing if word in self._listed or word in first)

    def _find_missing(self, command: ParsedCommand, words: list[str]) -> list[str]:
        """Return those of the *words* that could name an installed program, but do not here."""
        sourced = {word for previous, word in zip(words, words[1:]) if previous in _SOURCE_COMMANDS}
        missing = []
        for word in dict.fromkeys(words):
            is_outside = os.path.isabs(word) and not word.startswith(self._slot)
            if word in sourced or not (is_outside or _NAME_PATTERN.fullmatch(word)):
                continue
            is_file = _is_file(os.path.join(command.directory, word))
            if not is_file and not which(word, path=command.search_path):
                missing.append(word)
        expose(missing, self._slot)
        return [word for word in missing if not which(word, path=command.search_path)]

    def _add_shims(self, names: Iterable[str]) -> bool:
        """Return whether this host allows that."""
        shim = os.path.join(self._directory, _SHIM_FILE)
        try:
            if not os.access(shim, os.X_OK):
                write_atomically(shim, _SHIM)
                os.chmod(shim, 0o755)
            self._has_shims = True
            for name in names:
                with suppress(FileExistsError):  # another thread was first
                    os.symlink(_SHIM_FILE, os.path.join(self._directory, name))
        except OSError:
            return False
        return True

    def _take_log(self) -> list[str]:
        """Remove the shims, and return the names of those that were started."""
        if not self._has_shims:
            return []
        self._has_shims = False
        remove_shims(self._slot)
        log = os.path.join(self._directory, _LOG_FILE)
        if not path_exists(log):
            return []
        names = read_bytes(log).decode().split()
        os.unlink(log)
        return names


def _split_substitution(word: str) -> list[str]:
    """Return the words of a command that is substituted into *word*, as in ``"$(bc < a)"``."""
    return re.findall(r"[\w.+/-]+", word) if "$(" in word or "`" in word else [word]


def _is_file(path: str) -> bool:
    return path_exists(path) and os.path.isfile(path)  # a failed isfile() would count as a miss


def _is_caused_by(error: BaseException | None, program: str) -> bool:
    while error is not None:
        is_of_start = isinstance(error, (FileNotFoundError, PermissionError))
        # Windows gives no name.
        if is_of_start and os.fsdecode(getattr(error, "filename", None) or program) == program:
            return True
        error = error.__context__
    return False
