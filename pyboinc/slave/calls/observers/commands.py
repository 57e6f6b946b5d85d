"""Finds the program, the files and the variables that a command line names."""

from __future__ import annotations

import os
import re
from typing import NamedTuple, Sequence

from pyboinc.process_events import ProgramStart

SHELLS = ("sh", "bash", "dash", "zsh")
_OUTPUT_REDIRECTIONS = (">", ">|", ">&", "&>")
_APPEND_REDIRECTIONS = (">>", "&>>")


class ParsedCommand(NamedTuple):
    """A command that starts *program* in *directory*.

    *possible_inputs*, *overwritten* and *appended* hold the absolute paths that its *words* would
    refer to if they were file names.  *variables* are the environment variables that it expands.
    """

    program: str
    possible_inputs: list[str]
    overwritten: list[str]
    appended: list[str]
    variables: list[str]
    words: Sequence[str]
    directory: str
    #: the program that Python starts itself; empty if a shell interprets the words
    executable: str = ""
    #: the value of PATH that the command gets
    search_path: str = ""
    line: str = ""

    @classmethod
    def of(cls, start: ProgramStart) -> ParsedCommand:
        """Interpret the command line of a program that is about to *start*."""
        words = start.arguments or _split_line(start.line)
        is_for_shell = start.arguments[1:2] == ["-c"] and os.path.basename(words[0]) in SHELLS
        if is_for_shell:
            words = _split_line(" ".join(words[2:]))
        try:
            directory = os.path.abspath(start.directory or os.curdir)
        except FileNotFoundError:  # the working directory has been removed
            directory = os.sep
        executable = "" if is_for_shell or not words else start.executable or words[0]
        return cls.parse(words, directory)._replace(
            line=start.line,
            executable=executable,
            search_path=os.pathsep.join(os.get_exec_path(start.environment)),
        )

    @classmethod
    def parse(cls, words: Sequence[str], directory: str) -> ParsedCommand:
        """Interpret the *words* of a command that starts in *directory*.

        >>> ParsedCommand.parse(["./solve", "--mesh=a.msh", ">", "a.out"], "/job").possible_inputs
        ['/job/solve', '/job/a.msh']
        """
        variables = re.findall(r"\$\{?(\w+)", " ".join(words))
        program = os.path.basename(words[0]) if words else ""
        command = cls(
            program,
            possible_inputs=[],
            overwritten=[],
            appended=[],
            variables=variables,
            words=words,
            directory=directory,
        )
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


def _path_in(directory: str, word: str) -> str:
    expanded = os.path.expanduser(word) if word.startswith("~/") else word
    return os.path.normpath(os.path.join(directory, expanded))


def _split_line(line: str) -> list[str]:
    import shlex

    lexer = shlex.shlex(line, posix=os.name != "nt", punctuation_chars=True)
    lexer.whitespace_split = True
    try:
        return list(lexer)
    except ValueError:  # a quotation is not closed
        return line.split()
