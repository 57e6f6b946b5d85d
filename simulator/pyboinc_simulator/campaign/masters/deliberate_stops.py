"""Tells a program that stops on purpose from one that crashes, by the exception that ends it."""

from __future__ import annotations

import ast
import dis
import linecache
import os
import traceback

import pyboinc
from pyboinc.utils.introspection.user_code import is_users_file

_PACKAGE = os.path.dirname(pyboinc.__file__) + os.sep

_OVERWRITE_KEYWORDS = "exist_ok", "dirs_exist_ok"
_EXCLUSIVE_MODES = "x", "xb", "xt", "x+", "xb+", "x+b", "w-"  # the last is h5py's


def deliberate_stop_in(error: BaseException) -> BaseException | None:
    """Return *error*, or the exception behind it, if the user's code has chosen to stop with that.

    A stop that merely passes on an unexpected exception is not deliberate.  One that answers a
    ``FileExistsError`` is.
    """
    frames = traceback.extract_tb(error.__traceback__)
    origin = frames[-1].filename if frames else _PACKAGE
    if _is_requested_refusal(error):
        return error
    if not (isinstance(error, SystemExit) or was_raised_by_user(error)):
        return None
    context = error.__context__
    if context is None:
        return None if origin.startswith(_PACKAGE) else error
    if isinstance(context, FileExistsError) and is_users_file(origin):
        return error
    return deliberate_stop_in(context)


def was_raised_by_user(error: BaseException) -> bool:
    """Whether a ``raise`` or ``assert`` statement of the user's is the origin of *error*."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    if trace is None or not is_users_file(trace.tb_frame.f_code.co_filename):
        return False
    return dis.opname[trace.tb_frame.f_code.co_code[trace.tb_lasti]] == "RAISE_VARARGS"


def _is_requested_refusal(error: BaseException) -> bool:
    """Whether the user's call has asked for this ``FileExistsError``, as by ``exist_ok=False``.

    A call that leaves the argument out fails in the same way, but its author may not know that.
    """
    call = _failed_call(error) if isinstance(error, FileExistsError) else None
    if call is None:
        return False
    arguments = [(None, value) for value in call.args]
    return any(
        (name in _OVERWRITE_KEYWORDS and _constant(value) is not True)
        or (name in (None, "mode") and _constant(value) in _EXCLUSIVE_MODES)
        for name, value in (*arguments, *((each.arg, each.value) for each in call.keywords))
    )


def _failed_call(error: BaseException) -> ast.Call | None:
    """Return the innermost call in the user's code through which *error* has passed."""
    for frame in reversed(traceback.extract_tb(error.__traceback__)):
        if os.path.isabs(frame.filename) and is_users_file(frame.filename):
            tree = ast.parse("".join(linecache.getlines(frame.filename)))
            calls = (node for node in ast.walk(tree) if isinstance(node, ast.Call))
            end = frame.end_lineno, frame.end_colno
            return next(
                (call for call in calls if (call.end_lineno, call.end_col_offset) == end), None
            )
    return None


def _constant(node: ast.expr) -> object:
    return node.value if isinstance(node, ast.Constant) else None
