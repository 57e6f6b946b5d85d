"""Tells from the form of a call which of its arguments is the path of a file that it changes.

Functions are recognised by their last name, because their modules can be imported under any alias.
"""

from __future__ import annotations

import ast
import re

from pyboinc.app.syntax import keyword_arguments, last_name, literal_text, receiver_of

#: Methods that write to the path that they are called on.
_WRITING_METHODS = frozenset({"write_text", "write_bytes", "touch", "mkdir"})
#: Functions and methods that write to their first argument.
_WRITING_FUNCTION_PATTERN = re.compile(
    r"save\w*|imsave|imwrite|to_\w+|write_\w+|makedirs|mkdir|\w*FileHandler|basicConfig"
)
#: Keyword names that those functions use for their path parameter.
_PATH_PARAMETERS = frozenset({"file", "filename", "fname", "path", "path_or_buf", "excel_writer"})
#: Functions of ``os`` and ``shutil`` that overwrite or remove their last argument.
_OS_FUNCTIONS = frozenset(
    {"copy", "copy2", "copyfile", "move", "rename", "replace", "remove", "unlink"}
)
#: A mode of ``open``, such as "wb", or of ``tarfile.open``, such as "w:gz".
_WRITING_MODE_PATTERN = re.compile(r"[wxa][rwxabt+U]{0,3}([:|]\w*)?")
_UPDATING_MODES = frozenset({"r+", "r+b", "rb+", "r+t", "rt+", "+r"})


def path_written(call: ast.Call) -> ast.expr | None:
    """Return the path that *call* writes to, as in ``open(path, "w")`` or ``path.touch()``."""
    name = last_name(call.func) or ""
    receiver = receiver_of(call)
    if receiver is not None and name in _WRITING_METHODS:
        return receiver
    arguments = call.args + keyword_arguments(call, *_PATH_PARAMETERS)
    if not arguments:
        return None
    first_argument = arguments[0]
    if _WRITING_FUNCTION_PATTERN.fullmatch(name):
        return first_argument
    if name in _OS_FUNCTIONS and last_name(receiver) in ("os", "shutil"):
        return call.args[-1] if call.args else first_argument
    for argument in keyword_arguments(call, "mode") + call.args[:2]:
        if _WRITING_MODE_PATTERN.fullmatch(literal_text(argument)):
            # The mode comes first in path.open("w"), and second in open(path, "w").
            return receiver if argument is first_argument else first_argument
    return None


def path_updated(call: ast.Call) -> ast.expr | None:
    """Return the path of a file that *call* reads and changes, as in ``open(path, "r+")``."""
    arguments = call.args + keyword_arguments(call, "mode")
    for position, argument in enumerate(arguments):
        if literal_text(argument) in _UPDATING_MODES:
            return receiver_of(call) if position == 0 else arguments[0]
    return None
