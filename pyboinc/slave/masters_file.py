"""Lets a slave import its master's file without beginning a master.

At home the file runs as a program: it reads its arguments and data files, and calls
``pyboinc_master``.  In a slave this call fails, and reading may fail, too.  Such an error ends only
the statement in which it happens, and the next ones run.  Those behind the call of
``pyboinc_master`` mostly handle results.  So of these only the ones run that define functions,
classes or constants, or import something.
"""

from __future__ import annotations
import __future__

import ast
import sys

from pyboinc.errors import NoMasterHere
from pyboinc.slave import MASTER_MARK, read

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
    """Run the rest of *module*, a master's file, after its *code* has ended with *error*."""
    path, failed_line = code.co_filename, _line_of(code, error)
    has_begun_master = _handle_error(module, failed_line, error)
    for statement in ast.parse(read(path)).body:
        if statement.lineno <= failed_line or (has_begun_master and not _is_definition(statement)):
            continue
        tree = ast.Module([statement], [])
        compiled = compile(tree, path, "exec", code.co_flags & _FUTURE_FLAGS, dont_inherit=True)
        try:
            exec(compiled, module.__dict__)
        except (Exception, SystemExit, NoMasterHere) as next_error:  # noqa: BLE001  # as the first
            has_begun_master = has_begun_master or _handle_error(
                module, statement.lineno, next_error
            )


def _handle_error(module: ModuleType, line: int, error: BaseException) -> bool:
    """Mark *module* as a master if *error* says so, otherwise print the error; return which."""
    if isinstance(error, NoMasterHere):
        setattr(module, MASTER_MARK, True)
        return True
    sys.stderr.write(
        f"{module.__name__} is a master, of which line {line} does not work in a slave; what it "
        f"defines is missing here ({type(error).__name__}: {error})\n"
    )
    return False


def _line_of(code: CodeType, error: BaseException) -> int:
    """Return the line of the module's *code* in which *error* was raised."""
    trace = error.__traceback__
    while trace is not None and trace.tb_frame.f_code is not code:
        trace = trace.tb_next
    return 0 if trace is None else trace.tb_lineno


def _is_definition(statement: ast.stmt) -> bool:
    """Say whether *statement* defines a function, a class or a constant, or imports something."""
    if isinstance(statement, (ast.Assign, ast.AnnAssign)):
        return not any(isinstance(node, (ast.Call, ast.Await)) for node in ast.walk(statement))
    return isinstance(statement, _DEFINING_STATEMENTS)
