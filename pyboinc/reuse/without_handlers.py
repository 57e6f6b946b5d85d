"""Computes a key (hash) of a program's source, ignoring the code that only handles results.

If only a plot's label has changed, the program would make the same calls, and need not make them
again.  That matters when inputs are drawn at random, because a new draw would differ.
"""

from __future__ import annotations

import ast

from pyboinc.app.source_digests import tree_digest
from pyboinc.app.syntax import last_name, names_used_by

_NAME_LOOKUP_FUNCTIONS = frozenset({"globals", "locals", "vars", "getattr", "eval", "exec"})
_NODES_WITH_EFFECTS = ast.Call | ast.Await | ast.NamedExpr
_LOOPS = ast.For | ast.AsyncFor | ast.While | ast.comprehension
_DEFINITIONS = ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef


def key_of_calls(source: str | bytes) -> str:
    """Return a key that is equal for two versions of a program that make the same calls.

    The key is empty if that cannot be determined: for example, if ``pyboinc_master`` is called
    twice, since later calls may depend on results, or if the program looks up functions by name.
    """
    try:
        program = ast.parse(source)
    except (SyntaxError, ValueError):
        return ""
    calls = [node for node in ast.walk(program) if isinstance(node, ast.Call)]
    masters = [call for call in calls if last_name(call.func) == "pyboinc_master"]
    names = names_used_by([program], [])
    if len(masters) != 1 or names & _NAME_LOOKUP_FUNCTIONS:
        return ""
    [master] = masters
    if any(_is_inside(master, loop) for loop in ast.walk(program) if isinstance(loop, _LOOPS)):
        return ""
    master.args = master.args[:1]
    master.keywords = [keyword for keyword in master.keywords if keyword.arg == "make_calls"]
    _drop_what_follows(program, master)
    _drop_unused(program)
    return tree_digest(program, keeps_docstrings="__doc__" in names)


def _is_inside(node: ast.AST, ancestor: ast.AST) -> bool:
    return any(inner is node for inner in ast.walk(ancestor))


def _drop_what_follows(program: ast.Module, master: ast.AST) -> None:
    """Remove from each block the statements after the one that contains *master*."""
    for node in ast.walk(program):
        for name in ("body", "orelse", "finalbody"):
            block = getattr(node, name, ())
            if not isinstance(block, list):  # a lambda or a conditional expression
                continue
            for number, statement in enumerate(block):
                if _is_inside(master, statement) and not isinstance(statement, _DEFINITIONS):
                    del block[number + 1 :]


def _drop_unused(program: ast.Module) -> None:
    """Remove the definitions that no other statement uses."""
    actions = [statement for statement in program.body if not _names_defined(statement)]
    used = names_used_by(actions, [program])
    program.body = [
        statement
        for statement in program.body
        if statement in actions or not used.isdisjoint(_names_defined(statement))
    ]


def _names_defined(statement: ast.stmt) -> set[str]:
    """Return the names that *statement* defines, or none if it also has other effects."""
    if isinstance(statement, _DEFINITIONS):
        return set() if statement.decorator_list else {statement.name}
    if isinstance(statement, ast.Import | ast.ImportFrom):
        return {(alias.asname or alias.name).partition(".")[0] for alias in statement.names}
    if isinstance(statement, ast.Assign | ast.AnnAssign):
        targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
        names = {target.id for target in targets if isinstance(target, ast.Name)}
        has_effects = any(isinstance(node, _NODES_WITH_EFFECTS) for node in ast.walk(statement))
        return names if len(names) == len(targets) and not has_effects else set()
    return set()
