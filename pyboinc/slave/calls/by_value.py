"""Makes the functions, classes and other values that the program at home has pickled.

The pickles are trusted: they travel with the signature of an archive, or stay at home.  Code is
named by its place in a source, which each version of Python compiles for itself.
"""

from __future__ import annotations

import builtins
import io
import marshal
import pickle
import sys
from types import CellType, CodeType, FunctionType

from pyboinc import codec
from pyboinc.codec.class_checks import loaded

from .portable_paths import decode_path

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than all of this
    from collections.abc import Callable, Iterator, Mapping
    from typing import Any

SIGNED_BUDGET = codec.Budget(opcodes=1 << 31, unfolded=1 << 31)
"""The budget for reading what comes from home with a signature."""

_ALLOW_TOP_LEVEL_AWAIT = 0x2000
"""``ast.PyCF_ALLOW_TOP_LEVEL_AWAIT``, for notebooks; the module ``ast`` takes long to import."""

_function_codes: dict[str | bytes, list[CodeType]] = {}
"""The code of all functions in a source."""


def codes_in_line(source: str | bytes, name: str, line: int) -> list[CodeType]:
    """Return the code of all functions with this *name* that begin in this *line* of *source*.

    There may be several lambdas.  The source is the path of a file, or the text of a notebook's
    cell as bytes.
    """
    if source not in _function_codes:
        path, text, flags = "<cell>", source, _ALLOW_TOP_LEVEL_AWAIT
        if isinstance(source, str):
            with open(source, "rb") as file:
                path, text, flags = source, file.read(), 0
        whole = compile(text, path, "exec", flags, dont_inherit=True)
        _function_codes[source] = list(_codes_within(whole))
    codes = _function_codes[source]
    return [code for code in codes if (code.co_name, code.co_firstlineno) == (name, line)]


def _codes_within(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _codes_within(constant)


def code_from_source(source: str | bytes, name: str, line: int, number: int) -> CodeType:
    """Return the code that is *number* among the :func:`codes_in_line`."""
    return codes_in_line(source, name, line)[number]


def code_from_bytes(data: bytes, version: list[int]) -> CodeType:
    """Return code without a source, such as a dataclass's own.

    Only the same *version* of Python can read it.
    """
    if version != list(sys.version_info[:2]):
        raise ImportError(
            "a function without a text of its own needs Python " + ".".join(map(str, version))
        )
    return marshal.loads(data)  # type: ignore[no-any-return]


def make_function(code: CodeType, module: str, name: str, is_in_module: bool) -> FunctionType:
    """Return a function whose closure is still empty.

    Its global variables are those of *module* if that *is_in_module*.
    """
    variables: dict[str, Any] = {"__name__": module, "__builtins__": builtins}
    if is_in_module:
        __import__(module)
        variables = vars(sys.modules[module])
    closure = tuple(CellType() for _ in code.co_freevars)
    function = FunctionType(code, variables, code.co_name, None, closure)
    function.__qualname__, function.__module__ = name, module
    return function


def function_of_script(name: str, code: CodeType, *defaults: Any) -> Any:
    """Return the script's function *name*.

    One that is defined below ``if __name__`` is not there, and made from its *code*.
    """
    function = loaded("__main__", name)
    if function is None:
        function = make_function(code, "__main__", name, True)
        function.__defaults__, function.__kwdefaults__ = defaults
    return function


def fill_function(function: Any, state: Any) -> None:
    """Give a new *function* its defaults, its attributes and variables, and fill its closure."""
    function.__defaults__, function.__kwdefaults__, attributes, variables, closure = state
    vars(function).update(attributes)
    function.__globals__.update(variables)
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):
        if name in closure:
            cell.cell_contents = closure[name]


def make_class(
    metaclass: Callable[..., type], name: str, bases: tuple[type, ...], attributes: dict[str, Any]
) -> type:
    """Return a class with only those *attributes* that it needs from the start."""
    namespace: Any = metaclass.__prepare__(name, bases)  # type: ignore[attr-defined]
    for key, item in attributes.items():  # one by one: an Enum looks at each
        namespace[key] = item
    cls = metaclass(name, bases, namespace)
    if attributes["__qualname__"] == name:  # results name its module
        vars(sys.modules[attributes["__module__"]]).setdefault(name, cls)
    return cls


def fill_class(cls: type, attributes: dict[str, Any]) -> None:
    """Give a new class its other *attributes*, such as methods."""
    for name, item in attributes.items():
        setattr(cls, name, item)


def decode_array(data: bytes) -> Any:
    """Return an array or a table."""
    return codec.decode(data, codec.Registry({}), SIGNED_BUDGET)


class Unpickler(pickle.Unpickler):
    """Reads a pickle of the program at home.

    Files in it are named relative to *program_folder*, and random *generators* by their keys.
    """

    def __init__(self, data: bytes, program_folder: str, generators: Mapping[Any, Any]) -> None:
        super().__init__(io.BytesIO(data))
        self._program_folder = program_folder
        self._generators = generators

    def find_class(self, module: str, name: str) -> Any:
        """Return the function or class that *module* calls *name*."""
        try:
            return super().find_class(module, name)
        except AttributeError as error:
            advice = 'define it above `if __name__ == "__main__"`, as volunteers import the script'
            raise AttributeError(str(error) + ": " + advice) from None

    def persistent_load(self, reference: Any) -> Any:
        """Return a path, a generator of random numbers, or a module."""
        if type(reference) is str:
            return decode_path(reference, self._program_folder)
        if len(reference) > 1:
            return self._generators[reference]
        (module,) = reference
        __import__(module)
        return sys.modules[module]
