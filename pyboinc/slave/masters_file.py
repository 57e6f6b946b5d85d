"""Lets a slave import functions and constants from the master program's file.

The master's file is written to run as a program: it reads its arguments and data files, and calls
``pyboinc_master``.  In a slave that call fails, and the reading may fail too.  After such an error,
the import continues with the next top-level statement.  (The first error's traceback gives a line,
not a statement.  So in ``a(); b()``, ``b()`` is skipped if ``a()`` fails.)  The statements after
``pyboinc_master`` mostly process results, which a slave does not have.  So the module gets the
attribute ``MASTER_MARK`` at that call, and from there on only imports, definitions and assignments
without calls are executed.
"""

from __future__ import annotations
import __future__

import ast
import symtable
import sys
from importlib.util import decode_source
from types import CodeType, ModuleType
from typing import Iterator

from pyboinc.errors import NoMasterHere
from pyboinc.slave import MASTER_MARK
from pyboinc.slave.files import read_source

_FUTURE_FLAGS = sum(
    getattr(__future__, name).compiler_flag for name in __future__.all_feature_names
)


def compiled_statements(module_code: CodeType) -> Iterator[tuple[ast.stmt, CodeType]]:
    """Yield each top-level statement in the file of *module_code*, with code for it alone."""
    path = module_code.co_filename
    flags = module_code.co_flags & _FUTURE_FLAGS
    source = read_source(path)
    # Python compiles `name.method()` differently if the file imports *name* anywhere.  An import
    # that never runs gives each function the same code as in the whole file.
    symbols = symtable.symtable(decode_source(source), path, "exec").get_symbols()
    imported = ", ".join(symbol.get_name() for symbol in symbols if symbol.is_imported())
    unused_import = ast.parse(f"if 0: import {imported}" if imported else "")
    for statement in ast.parse(source).body:
        for node in ast.walk(unused_import):  # or coverage.py would see a jump to line 1
            ast.copy_location(node, statement)
        tree = ast.Module([statement, *unused_import.body], [])
        yield statement, compile(tree, path, "exec", flags, dont_inherit=True)


def resume_after_error(module: ModuleType, code: CodeType, error: BaseException) -> None:
    """Execute the rest of *module*, a master's file, after its *code* raised *error*."""
    failed_line = _line_of(code, error)
    _handle_error(module, failed_line, error)
    for statement, compiled in compiled_statements(code):
        first_node = (getattr(statement, "decorator_list", None) or [statement])[0]
        if first_node.lineno <= failed_line:
            continue
        is_past_master_call = MASTER_MARK in vars(module)
        if is_past_master_call and not _is_definition(statement):
            continue
        try:
            exec(compiled, module.__dict__)
        except (Exception, SystemExit, NoMasterHere) as next_error:  # noqa: BLE001  # any user error
            if not is_past_master_call:  # later statements are expected to fail without results
                _handle_error(module, statement.lineno, next_error)


def _handle_error(module: ModuleType, line: int, error: BaseException) -> None:
    if isinstance(error, NoMasterHere):  # what pyboinc_master raises in a slave
        setattr(module, MASTER_MARK, True)
        return
    sys.stderr.write(
        f"line {line} of the master {module.__name__} failed in a slave, so what it defines is "
        f"missing here ({type(error).__name__}: {error})\n"
    )


def _line_of(code: CodeType, error: BaseException) -> int:
    trace = error.__traceback__
    while trace is not None and trace.tb_frame.f_code is not code:
        trace = trace.tb_next
    return 0 if trace is None else trace.tb_lineno


def _is_definition(statement: ast.stmt) -> bool:
    """Return whether *statement* is an import, a definition, or an assignment without calls."""
    if isinstance(statement, (ast.Assign, ast.AnnAssign)):
        return not any(isinstance(node, (ast.Call, ast.Await)) for node in ast.walk(statement))
    definitions = ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef
    return isinstance(statement, (ast.Import, ast.ImportFrom, *definitions))
