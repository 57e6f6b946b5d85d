"""Statically evaluates a program's expressions to the set of strings that they may produce.

Parts that are only known at run time become placeholders.  With ``HERE = Path(__file__).parent``,
``HERE / "tables" / f"{name}.npy"`` evaluates to a pattern for any ``*.npy`` file in ``tables``.
"""

from __future__ import annotations

import ast
import posixpath
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import islice, product, starmap
from math import prod

from pyboinc.app.syntax import last_name, receiver_of

#: A placeholder for an unknown part: any characters but a slash.
UNKNOWN = "\0"
#: A placeholder for folders at any depth, as ``**`` in a pattern.
ANY_DEPTH = "\1"
#: A placeholder for the directory of the module itself.
MODULE_FOLDER = "\2"
_PLACEHOLDERS = frozenset({UNKNOWN, ANY_DEPTH, MODULE_FOLDER})

#: The kinds of expressions that :class:`StringEvaluator` can evaluate.
STRING_EXPRESSIONS = (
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
MAX_VALUES = 64
_MAX_NESTING = 40

#: Functions and methods that return the path that they are given.
_PATH_FUNCTIONS = frozenset(
    {"Path", "PurePath", "PosixPath", "str", "fspath", "abspath", "realpath"}
)
_PATH_METHODS = frozenset({"resolve", "absolute", "expanduser", "as_posix"})
LISTING_FUNCTIONS = frozenset({"listdir", "scandir", "walk", "iterdir", "glob", "iglob", "rglob"})
_PACKAGE_DATA_FUNCTIONS = frozenset(
    {"get_data", "open_text", "open_binary", "read_text", "read_binary", "path"}
    | {"resource_filename", "resource_string", "resource_stream"}
)

_PERCENT_FIELD_PATTERN = re.compile(r"%[^a-zA-Z%]*[a-zA-Z]")  # %s, %03d
_FORMAT_FIELD_PATTERN = re.compile(r"\{[^{}]*\}")  # {}, {number:03}
_DOUBLE_STAR_PATTERN = re.compile(r"(^|/)\*\*(?=/|$)")  # ** as a whole part of a path
_WILDCARD_PATTERN = re.compile(r"\*+|\?|\[[^]]*\]")  # *, ?, [a-z]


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
        known_targets: set[ast.Name] = set()
        for node in ast.walk(self._tree):
            target, values = _assignment_in(node)
            if isinstance(target, ast.Name):
                known_targets.add(target)
                values_by_name[target.id] += values
            elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                if node not in known_targets:
                    values_by_name[node.id].append(None)
            elif isinstance(node, ast.arguments):
                for name, default in _parameters(node):
                    values_by_name[name].append(None)  # the caller may pass anything
                    if default is not None:
                        values_by_name[name].append(default)
        return values_by_name

    @cached_property
    def modules(self) -> dict[str, str]:
        """Maps the local name of each imported module to its full name.

        The full name of a relative import begins with MODULE_FOLDER and a slash.
        """
        modules: dict[str, str] = {}
        for node in ast.walk(self._tree):
            if isinstance(node, ast.Import | ast.ImportFrom):
                modules.update(_imported_modules(node))
        return modules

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
                templates = self.evaluate(left, depth)
                return [_PERCENT_FIELD_PATTERN.sub(UNKNOWN, template) for template in templates]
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
        """Return each way to pick one value for every part, within the limit of MAX_VALUES."""
        choices = [self.evaluate(part, depth) for part in parts]
        while prod(map(len, choices)) > MAX_VALUES:
            most_varied = max(choices, key=len)
            choices[choices.index(most_varied)] = (UNKNOWN,)
        return product(*choices)

    def _joined_paths(self, parts: Sequence[ast.AST | None], depth: int) -> Iterable[str]:
        return (posixpath.join(*names) for names in self._combinations(parts, depth) if names)

    def _ancestors(self, path: ast.AST, index: int, depth: int) -> Iterable[str]:
        """Return the values of ``path.parents[index]``."""
        paths = self.evaluate(path, depth)
        for _ in range(min(index, _MAX_NESTING) + 1):
            paths = tuple(map(_parent_folder, paths))
        return paths

    def _evaluate_call(self, call: ast.Call, depth: int) -> Iterable[str]:
        """Return the path that *call* returns, or the one that it reads."""
        name = last_name(call.func) or ""
        receiver = receiver_of(call)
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
            choices = self._combinations([receiver, first_argument], depth)
            return [f"{_parent_folder(path)}/{new_name}" for path, new_name in choices]
        if name == "with_suffix":
            choices = self._combinations([receiver, first_argument], depth)
            return [posixpath.splitext(path)[0] + suffix for path, suffix in choices]
        if name == "format":
            templates = self.evaluate(receiver, depth)
            return [_FORMAT_FIELD_PATTERN.sub(UNKNOWN, template) for template in templates]
        if name == "files" or (name in _PACKAGE_DATA_FUNCTIONS and len(call.args) > 1):
            return self._package_data_paths(call.args, depth)
        if name in ("glob", "iglob", "rglob"):
            return self._glob_patterns(name, receiver, first_argument, depth)
        if name in LISTING_FUNCTIONS:
            folder = receiver if name == "iterdir" else first_argument
            paths = self.evaluate(folder, depth) if folder else (".",)
            entries = f"{ANY_DEPTH}/{UNKNOWN}" if name == "walk" else UNKNOWN
            return [f"{path}/{entries}" for path in paths]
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

    def _glob_patterns(
        self, function: str, receiver: ast.expr | None, pattern: ast.expr | None, depth: int
    ) -> Iterable[str]:
        """Return what ``glob.glob(pattern)`` or ``folder.glob(pattern)`` may search for."""
        patterns = [_from_glob(text) for text in self.evaluate(pattern, depth)]
        if receiver is None or last_name(receiver) == "glob":
            return patterns
        folders = self.evaluate(receiver, depth)
        if function == "rglob":
            folders = tuple(f"{folder}/{ANY_DEPTH}" for folder in folders)
        return starmap(posixpath.join, product(folders, patterns))


def _unknown_if_many(values: Iterable[str]) -> tuple[str, ...]:
    """Return *values* without duplicates, or just UNKNOWN if there are none or too many."""
    distinct = tuple(dict.fromkeys(islice(values, MAX_VALUES + 1)))
    return distinct if 0 < len(distinct) <= MAX_VALUES else (UNKNOWN,)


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


def _parameters(arguments: ast.arguments) -> Iterator[tuple[str, ast.expr | None]]:
    """Yield the name of each parameter of a function, and its default if it has one."""
    positional = arguments.posonlyargs + arguments.args
    no_defaults = [None] * (len(positional) - len(arguments.defaults))
    defaults = [*no_defaults, *arguments.defaults, *arguments.kw_defaults]
    for parameter, default in zip(positional + arguments.kwonlyargs, defaults, strict=True):
        yield parameter.arg, default
    for starred in (arguments.vararg, arguments.kwarg):
        if starred is not None:
            yield starred.arg, None


def _imported_modules(node: ast.Import | ast.ImportFrom) -> dict[str, str]:
    """Return the full name of each module that *node* imports, keyed by its local name."""
    prefix = ""
    if isinstance(node, ast.ImportFrom):
        if node.level:
            prefix += f"{MODULE_FOLDER}/"
        if node.module:
            prefix += f"{node.module}."
    return {alias.asname or alias.name: prefix + alias.name for alias in node.names}


def _parent_folder(path: str) -> str:
    """Return the directory of *path*, which may be unknown."""
    if path == UNKNOWN:
        return path
    if path == MODULE_FOLDER or path.rpartition("/")[2] in ("", ".", ".."):
        return f"{path or '.'}/.."
    return posixpath.dirname(path) or "."


def _from_glob(text: str) -> str:
    """Replace the wildcards of a glob pattern with UNKNOWN and ANY_DEPTH."""
    with_any_depth = _DOUBLE_STAR_PATTERN.sub(rf"\1{ANY_DEPTH}", text)
    return _WILDCARD_PATTERN.sub(UNKNOWN, with_any_depth)
