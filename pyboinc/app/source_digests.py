"""Computes digests of source files that stay the same when only comments or formatting change."""

from __future__ import annotations

import ast
from functools import lru_cache
from hashlib import sha256
from typing import Any

_FIELDS_WITHOUT_EFFECT = frozenset({"ctx", "kind", "type_comment", "type_ignores"})


@lru_cache(maxsize=512)
def source_digest(name: str, data: bytes) -> str:
    """Return a digest of the file *name*, whose content is *data*.

    Python files are hashed by syntax tree, which ignores comments and, unless the source mentions
    ``__doc__``, docstrings.  Other files are hashed by their bytes.
    """
    if name.endswith(".py"):
        try:
            return tree_digest(ast.parse(data), b"__doc__" in data)
        except (SyntaxError, ValueError, RecursionError, MemoryError):
            pass  # not valid in this version of Python, so fall back to the bytes
    return "bytes " + sha256(data).hexdigest()


def tree_digest(tree: ast.AST, keeps_docstrings: bool) -> str:
    """Return a digest of a syntax tree that is stable across Python versions.

    The tree is flattened into words, such as ``Name id= x )``: a node ends with ")" and a list with
    "]".  Empty fields are skipped, because newer versions add fields to the nodes.  The walk is
    iterative, because generated code can be nested deeper than Python's recursion limit.
    """
    words: list[str] = []
    pending: list[Any] = [tree]  # a stack of nodes, lists of nodes, field values and finished words
    while pending:
        node = pending.pop()
        node_type = type(node)
        if node_type is str:
            words.append(node)
        elif node_type is ast.Constant:  # its value may be None, and 1, "1" and 1.0 must differ
            words += ["Constant", "value=", f"{type(node.value).__name__} {node.value!r}", ")"]
        elif node_type is list:
            pending += ["]", *reversed(node)]
        elif isinstance(node, ast.AST):
            words.append(node_type.__name__)
            pending.append(")")
            for name in reversed(node._fields):
                value: Any = getattr(node, name, None)
                if name == "body" and not keeps_docstrings and _has_docstring(node):
                    value = value[1:]
                if value is not None and value != [] and name not in _FIELDS_WITHOUT_EFFECT:
                    pending += [value, f"{name}="]
        else:
            words.append(repr(node))
    return "code " + sha256("\0".join(words).encode("utf-8", "surrogatepass")).hexdigest()


def _has_docstring(node: ast.AST) -> bool:
    if not isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
        return False
    return ast.get_docstring(node, clean=False) is not None
