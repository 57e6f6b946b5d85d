"""Statically evaluates a program's expressions to the set of strings that they may produce.

Parts that are only known at run time become placeholders.  With ``HERE = Path(__file__).parent``,
``HERE / "tables" / f"{name}.npy"`` evaluates to a pattern for any ``*.npy`` file in ``tables``.
"""

from __future__ import annotations

import ast
import posixpath
import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import cached_property
from itertools import islice, product
from math import prod

from pyboinc.app.syntax import last_name

#: A placeholder for an unknown part: any characters but a slash.
UNKNOWN = "\0"
#: A placeholder for folders at any depth, as ``**`` in a pattern.
ANY_DEPTH = "\1"
#: A placeholder for the directory of the module itself.
MODULE_FOLDER = "\2"
_PLACEHOLDERS = frozenset({UNKNOWN, ANY_DEPTH, MODULE_FOLDER})

#: The kinds of expressions that :class:`StringEvaluator` can evaluate.
TEXT_EXPRESSIONS = (
    ast.Constant
    | ast.Name
    | ast.JoinedStr
    | ast.BinOp
    | ast.IfExp
    | ast.BoolOp
    | ast.Attribute
    | ast.Subscript
    | ast.Call
)
#: An expression with more possible values than this counts as unknown.
MAX_TEXTS = 64
_MAX_NESTING = 40

#: Functions and methods that return the path that they are given.
_PATH_FUNCTIONS = frozenset(
    {"Path", "PurePath", "PosixPath", "str", "fspath", "abspath", "realpath"}
)
_PATH_METHODS = frozenset({"resolve", "absolute", "expanduser", "as_posix"})
LISTING_FUNCTIONS = frozenset({"listdir", "scandir", "walk", "iterdir", "glob", "iglob", "rglob"})
_PACKAGE_DATA_FUNCTIONS = frozenset(
    {"get_data", "open_text", "open_binary", "read_text", "read_binary", "path"}
    | {f"resource_{what}" for what in ("filename", "string", "stream")}
)


class StringEvaluator:
    """Evaluates expressions in *tree*, a module of *package*."""

    def __init__(self, tree: ast.AST, package: str = "") -> None:
        self._tree = tree
        #: a cache of the possible values of each variable
        self._cache: dict[str, tuple[str, ...]] = {"__file__": (f"{MODULE_FOLDER}/{UNKNOWN}",)}
        if package:
            self._cache |= dict.fromkeys(["__name__", "__package__"], (package,))

    @cached_property
    def _assignments(self) -> dict[str, list[ast.expr | None]]:
        """The expressions assigned to each variable; None stands for an unknown value."""
        values_by_name: dict[str, list[ast.expr | None]] = defaultdict(list)
        bound: set[int] = set()
        for node in ast.walk(self._tree):
            target, values = _assignment_in(node)
            if isinstance(target, ast.Name):
                bound.add(id(target))
                values_by_name[target.id] += values
            elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                if id(node) not in bound:
                    values_by_name[node.id].append(None)
            elif isinstance(node, ast.arguments):
                for name, default in _parameters(node):
                    values_by_name[name] += [None, default] if default else [None]
        return values_by_name

    @cached_property
    def modules(self) -> dict[str, str]:
        """Maps the local name of each imported module to its full name.

        The full name of a relative import begins with MODULE_FOLDER and a slash.
        """
        imports = ast.Import | ast.ImportFrom
        nodes = [node for node in ast.walk(self._tree) if isinstance(node, imports)]
        return {name: module for node in nodes for name, module in _imported_modules(node)}

    def evaluate(self, node: ast.AST | None, depth: int = 0) -> tuple[str, ...]:
        """Return the possible string values of *node*, with UNKNOWN for unknown parts.

        *depth* is the current recursion depth.
        """
        if node is None or depth > _MAX_NESTING:
            return (UNKNOWN,)
        return _unknown_if_many(self._evaluate(node, depth + 1))

    def _evaluate(self, node: ast.AST, depth: int) -> Iterable[str]:
        match node:
            case ast.Constant(value=str(text)) if _PLACEHOLDERS.isdisjoint(text):
                return [text]
            case ast.Name(id=name):
                return self._evaluate_name(name, depth)
            case ast.JoinedStr(values=parts):
                return map("".join, self._combinations(parts, depth))
            case ast.FormattedValue(value=value, conversion=-1, format_spec=None):
                return self.evaluate(value, depth)
            case ast.BinOp(left=left, op=ast.Add(), right=right):
                return map("".join, self._combinations([left, right], depth))
            case ast.BinOp(left=left, op=ast.Div(), right=right):
                return self._joined_paths([left, right], depth)
            case ast.BinOp(left=left, op=ast.Mod()):
                return [
                    re.sub(r"%[^a-zA-Z%]*[a-zA-Z]", UNKNOWN, text)
                    for text in self.evaluate(left, depth)
                ]
            case ast.IfExp(body=left, orelse=right) | ast.BoolOp(values=[left, right]):
                return [*self.evaluate(left, depth), *self.evaluate(right, depth)]
            case ast.Attribute(value=module, attr="__name__" | "__package__"):
                return filter(None, [self.modules.get(ast.unparse(module))])
            case ast.Attribute(value=path, attr="parent"):
                return map(_parent_folder, self.evaluate(path, depth))
            case ast.Subscript(ast.Attribute(value=path, attr="parents"), ast.Constant(int(index))):
                return self._ancestors(path, index, depth)
            case ast.Call():
                return self._evaluate_call(node, depth)
        return []

    def _evaluate_name(self, name: str, depth: int) -> tuple[str, ...]:
        if name not in self._cache:
            self._cache[name] = (UNKNOWN,)  # in case its value depends on the name itself
            values = self._assignments.get(name, [])
            self._cache[name] = _unknown_if_many(
                text for value in values for text in self.evaluate(value, depth)
            )
        return self._cache[name]

    def _combinations(
        self, parts: Sequence[ast.AST | None], depth: int
    ) -> Iterable[tuple[str, ...]]:
        choices = [self.evaluate(part, depth) for part in parts]
        while prod(map(len, choices)) > MAX_TEXTS:
            choices[choices.index(max(choices, key=len))] = (UNKNOWN,)
        return product(*choices)

    def _joined_paths(self, parts: Sequence[ast.AST | None], depth: int) -> Iterable[str]:
        return (posixpath.join(*texts) for texts in self._combinations(parts, depth) if texts)

    def _ancestors(self, path: ast.AST, index: int, depth: int) -> Iterable[str]:
        """Return the values of ``path.parents[index]``."""
        texts = self.evaluate(path, depth)
        for _ in range(min(index, _MAX_NESTING) + 1):
            texts = tuple(map(_parent_folder, texts))
        return texts

    def _evaluate_call(self, call: ast.Call, depth: int) -> Iterable[str]:
        """Return the path that *call* returns, or the one that it reads."""
        name = last_name(call.func) or ""
        receiver = call.func.value if isinstance(call.func, ast.Attribute) else None
        first_argument = call.args[0] if call.args else None
        if name in _PATH_FUNCTIONS or (name == "join" and last_name(receiver) == "path"):
            return self._joined_paths(call.args, depth)
        if name == "joinpath":
            return self._joined_paths([receiver, *call.args], depth)
        if name in _PATH_METHODS:
            return self.evaluate(receiver, depth)
        if name in ("getcwd", "cwd"):
            return ["."]
        if name in ("get", "getenv") and len(call.args) == 2:  # os.environ.get(key, default)
            return [*self.evaluate(call.args[1], depth), UNKNOWN]
        if name == "dirname":
            return map(_parent_folder, self.evaluate(first_argument, depth))
        if name == "with_name":
            return [
                f"{_parent_folder(path)}/{new}"
                for path, new in self._combinations([receiver, first_argument], depth)
            ]
        if name == "with_suffix":
            choices = self._combinations([receiver, first_argument], depth)
            return [posixpath.splitext(path)[0] + new for path, new in choices]
        if name == "format":
            return [re.sub(r"\{[^{}]*\}", UNKNOWN, text) for text in self.evaluate(receiver, depth)]
        if name == "files" or (name in _PACKAGE_DATA_FUNCTIONS and len(call.args) > 1):
            return self._package_data_paths(call.args, depth)
        if name in LISTING_FUNCTIONS:
            return self._patterns_listed(name, receiver, first_argument, depth)
        return []

    def _package_data_paths(self, arguments: Sequence[ast.expr], depth: int) -> Iterable[str]:
        """Yield the paths for (package, resource) *arguments*, as in ``importlib.resources``."""
        if not arguments:
            yield MODULE_FOLDER
            return
        for package, *rest in self._combinations(arguments[:2], depth):
            if package == UNKNOWN:  # the argument may be a module instead of its name
                package = self.modules.get(ast.unparse(arguments[0]), MODULE_FOLDER)
            yield posixpath.join(package.replace(".", "/"), *rest)

    def _patterns_listed(
        self, name: str, receiver: ast.expr | None, first_argument: ast.expr | None, depth: int
    ) -> Iterable[str]:
        """Return the patterns of the files that a call lists."""
        if "glob" not in name:
            path = receiver if name == "iterdir" else first_argument
            deep = f"{ANY_DEPTH}/" if name == "walk" else ""
            return [
                f"{text}/{deep}{UNKNOWN}" for text in (self.evaluate(path, depth) if path else ".")
            ]
        patterns = [_from_glob(text) for text in self.evaluate(first_argument, depth)]
        if receiver is None or last_name(receiver) == "glob":
            return patterns
        folders = [
            f"{text}/{ANY_DEPTH}" if name == "rglob" else text
            for text in self.evaluate(receiver, depth)
        ]
        return [posixpath.join(*texts) for texts in product(folders, patterns)]


def _unknown_if_many(texts: Iterable[str]) -> tuple[str, ...]:
    """Return *texts* without duplicates, or just UNKNOWN if there are none or too many."""
    distinct_texts = tuple(dict.fromkeys(islice(texts, MAX_TEXTS + 1)))
    return distinct_texts if 0 < len(distinct_texts) <= MAX_TEXTS else (UNKNOWN,)


def _assignment_in(node: ast.AST) -> tuple[ast.AST | None, Sequence[ast.expr | None]]:
    """Return the target of an assignment or a loop, and the values assigned to it."""
    match node:
        case ast.Assign(targets=[target], value=value) | ast.NamedExpr(target=target, value=value):
            return target, [value]
        case ast.AnnAssign(target=target, value=value):
            return target, [value] if value else []
        case ast.For(target=target, iter=ast.List(elts=values) | ast.Tuple(elts=values)):
            return target, values
        case ast.comprehension(target=target, iter=ast.List(elts=values) | ast.Tuple(elts=values)):
            return target, values
    return None, []


def _parameters(arguments: ast.arguments) -> Iterable[tuple[str, ast.expr | None]]:
    """Return the name of each parameter of a function, and its default if it has one."""
    positional = [*arguments.posonlyargs, *arguments.args]
    defaults = [*[None] * (len(positional) - len(arguments.defaults)), *arguments.defaults]
    starred = [argument for argument in (arguments.vararg, arguments.kwarg) if argument]
    pairs = [*zip(positional, defaults, strict=True), *((argument, None) for argument in starred)]
    pairs += zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True)
    return ((argument.arg, default) for argument, default in pairs)


def _imported_modules(node: ast.Import | ast.ImportFrom) -> Iterable[tuple[str, str]]:
    """Return (local name, full name) for each module that *node* imports."""
    if isinstance(node, ast.Import):
        return ((alias.asname or alias.name, alias.name) for alias in node.names)
    start = f"{MODULE_FOLDER}/" if node.level else ""
    package = f"{node.module}." if node.module else ""
    return ((alias.asname or alias.name, f"{start}{package}{alias.name}") for alias in node.names)


def _parent_folder(path: str) -> str:
    """Return the directory of *path*, which may be unknown."""
    if path == UNKNOWN:
        return path
    if path == MODULE_FOLDER or path.rpartition("/")[2] in ("", ".", ".."):
        return f"{path or '.'}/.."
    return posixpath.dirname(path) or "."


def _from_glob(text: str) -> str:
    """Replace the wildcards of a glob pattern with UNKNOWN and ANY_DEPTH."""
    with_any_depth = re.sub(r"(^|/)\*\*(?=/|$)", rf"\1{ANY_DEPTH}", text)
    return re.sub(r"\*+|\?|\[[^]]*\]", UNKNOWN, with_any_depth)
