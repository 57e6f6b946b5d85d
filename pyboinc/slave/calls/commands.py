"""Observes the commands that a job starts, since it cannot observe the programs themselves."""

from __future__ import annotations

import os
import re
import sys
from typing import Any, Callable, NamedTuple, Sequence

_SHELLS = ("sh", "bash", "dash", "zsh")
_OUTPUT_REDIRECTIONS = (">", ">|", ">&", "&>")
_APPEND_REDIRECTIONS = (">>", "&>>")


class ParsedCommand(NamedTuple):
    """A command that starts *program*, with the absolute paths that its words would refer to."""

    program: str
    possible_inputs: list[str]
    overwritten: list[str]
    appended: list[str]
    variables: list[str]

    @classmethod
    def parse(cls, words: Sequence[str], directory: str) -> ParsedCommand:
        """Interpret the *words* of a command that starts in *directory*.

        >>> ParsedCommand.parse(["./solve", "--mesh=a.msh", ">", "a.out"], "/job").possible_inputs
        ['/job/solve', '/job/a.msh']
        """
        variables = re.findall(r"\$\{?(\w+)", " ".join(words))
        command = cls(os.path.basename(words[0]) if words else "", [], [], [], variables)
        for previous, word in zip(["", *words], words):
            path = _path_in(directory, word)
            if previous == "cd":
                directory = path
            elif previous in _APPEND_REDIRECTIONS:
                command.appended.append(path)
            elif previous in _OUTPUT_REDIRECTIONS:
                command.overwritten.append(path)
            elif word.strip("<>&|;()*?"):  # not an operator
                if not word.startswith("-"):
                    command.possible_inputs.append(path)
                if "=" in word:
                    command.possible_inputs.append(_path_in(directory, word.partition("=")[2]))
        return command


def observe_commands(callback: Callable[[ParsedCommand], None]) -> None:
    """Call *callback* before each command.  If it raises, the command does not start."""

    def hook(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "os.system":
            callback(ParsedCommand.parse(_words_of(arguments[0]), os.getcwd()))
        elif event == "subprocess.Popen":
            _, command, directory, _ = arguments
            start = os.path.abspath(os.fsdecode(directory or os.curdir))
            callback(ParsedCommand.parse(_words_of(command), start))

    sys.addaudithook(hook)


def _path_in(directory: str, word: str) -> str:
    expanded = os.path.expanduser(word) if word.startswith("~/") else word
    return os.path.normpath(os.path.join(directory, expanded))


def _words_of(command: Any) -> list[str]:
    if not isinstance(command, (list, tuple)):
        return _split_line(os.fsdecode(command))
    words = list(map(os.fsdecode, command))
    is_for_shell = words[1:2] == ["-c"] and os.path.basename(words[0]) in _SHELLS
    return _split_line(" ".join(words[2:])) if is_for_shell else words


def _split_line(line: str) -> list[str]:
    import shlex

    lexer = shlex.shlex(line, posix=os.name != "nt", punctuation_chars=True)
    lexer.whitespace_split = True
    try:
        return list(lexer)
    except ValueError:  # a quotation is not closed
        return line.split()
