"""Lets a slave (the program that computes a job) import the master (the one that submits jobs).

The master's file is written to run as a program: it reads its arguments and data files, and calls
``pyboinc_master``.  In a slave that call fails, and the reading may fail too.  Such an error skips
only the failing top-level statement, and execution continues with the next.  The statements after
``pyboinc_master`` mostly process results, so from there on only imports and definitions of
functions, classes and constants are executed.
"""

from __future__ import annotations
import __future__

import ast
import sys

from pyboinc.errors import NoMasterHere
from pyboinc.slave import MASTER_MARK
from pyboinc.slave.files import read_bytes

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import CodeType, ModuleType

_DEFINING_STATEMENTS = (
    ast.FunctionDef,
    ast.AsyncFunctionDef,
    ast.ClassDef,
    ast.Import,
    ast.ImportFrom,
)
_FUTURE_FLAGS = sum(
    getattr(__future__, name).compiler_flag for name in __future__.all_feature_names
)


def run_rest(module: ModuleType, code: CodeType, error: BaseException) -> None:
    """Execute the rest of *module*, a master's file, after its *code* raised *error*."""
    path, failed_line = code.co_filename, _line_of(code, error)
    is_past_master_call = isinstance(error, NoMasterHere)
    _record_error(module, failed_line, error)
    for statement in ast.parse(read_bytes(path)).body:
        if statement.lineno <= failed_line:
            continue
        if is_past_master_call and not _is_definition(statement):
            continue
        tree = ast.Module([statement], [])
        compiled = compile(tree, path, "exec", code.co_flags & _FUTURE_FLAGS, dont_inherit=True)
        try:
            exec(compiled, module.__dict__)
        except (Exception, SystemExit, NoMasterHere) as next_error:  # noqa: BLE001  # any user error
            if not is_past_master_call:
                _record_error(module, statement.lineno, next_error)
                is_past_master_call = isinstance(next_error, NoMasterHere)


def _record_error(module: ModuleType, line: int, error: BaseException) -> None:
    """Mark *module* if *error* comes from its call of ``pyboinc_master``; else print *error*."""
    if isinstance(error, NoMasterHere):
        setattr(module, MASTER_MARK, True)
        return
    sys.stderr.write(
        f"{module.__name__} is a master, of which line {line} does not work in a slave; what it "
        f"defines is missing here ({type(error).__name__}: {error})\n"
    )


def _line_of(code: CodeType, error: BaseException) -> int:
    """Return the line of the module's *code* in which *error* was raised."""
    trace = error.__traceback__
    while trace is not None and trace.tb_frame.f_code is not code:
        trace = trace.tb_next
    return 0 if trace is None else trace.tb_lineno


def _is_definition(statement: ast.stmt) -> bool:
    """Return whether *statement* is an import, or defines a function, class or constant."""
    if isinstance(statement, (ast.Assign, ast.AnnAssign)):
        return not any(isinstance(node, (ast.Call, ast.Await)) for node in ast.walk(statement))
    return isinstance(statement, _DEFINING_STATEMENTS)
