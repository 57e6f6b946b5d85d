"""Rebuilds the functions, classes and other values that an ``Executor`` pickled by value.

These pickles are trusted: they are part of a signed archive, or never leave the user's computer.
Code is identified by its position in the source, so each Python version compiles it for itself.
Stored pickles refer to the functions in this module by name.
"""

from __future__ import annotations

import builtins
import io
import marshal
import pickle
import sys
from types import CellType, CodeType, FunctionType

from pyboinc import codec
from pyboinc.codec.class_checks import imported_attribute

from . import SIGNED_BUDGET
from .portable_paths import decode_path

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than all of this
    from collections.abc import Callable, Iterator, Mapping
    from typing import Any

_ALLOW_TOP_LEVEL_AWAIT = 0x2000
"""``ast.PyCF_ALLOW_TOP_LEVEL_AWAIT``, for notebooks; the module ``ast`` takes long to import."""

_function_codes: dict[str | bytes, list[CodeType]] = {}
"""A cache of the code objects of all functions in a source."""


def codes_in_line(source: str | bytes, name: str, line: int) -> list[CodeType]:
    """Return the code of each function called *name* that starts on this *line* of *source*.

    There can be several, if they are lambdas.  *source* is a file's path (str) or the text of a
    notebook cell (bytes).
    """
    if source not in _function_codes:
        if isinstance(source, str):
            with open(source, "rb") as file:
                module_code = compile(file.read(), source, "exec", dont_inherit=True)
        else:
            module_code = compile(
                source, "<cell>", "exec", _ALLOW_TOP_LEVEL_AWAIT, dont_inherit=True
            )
        _function_codes[source] = list(_codes_within(module_code))
    codes = _function_codes[source]
    return [code for code in codes if (code.co_name, code.co_firstlineno) == (name, line)]


def _codes_within(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _codes_within(constant)


def code_from_source(source: str | bytes, name: str, line: int, index: int) -> CodeType:
    """Return the code object at index *index* of :func:`codes_in_line`."""
    return codes_in_line(source, name, line)[index]


def code_from_bytes(data: bytes, version: list[int]) -> CodeType:
    """Unmarshal code that has no source, such as a generated dataclass method.

    Raises ``ImportError`` unless this is the Python *version* that marshalled it.
    """
    if version != list(sys.version_info[:2]):
        raise ImportError(
            "a function without source code needs Python " + ".".join(map(str, version))
        )
    return marshal.loads(data)  # type: ignore[no-any-return]


def make_function(code: CodeType, module: str, name: str, shares_globals: bool) -> FunctionType:
    """Create a function with an empty closure, for :func:`fill_function` to complete.

    If *shares_globals*, it shares the globals of *module*; otherwise it gets globals of its own.
    """
    variables: dict[str, Any] = {"__name__": module, "__builtins__": builtins}
    if shares_globals:
        __import__(module)
        variables = vars(sys.modules[module])
    closure = tuple(CellType() for _ in code.co_freevars)
    function = FunctionType(code, variables, code.co_name, None, closure)
    function.__qualname__, function.__module__ = name, module
    return function


def function_of_script(name: str, code: CodeType, defaults: Any, keyword_defaults: Any) -> Any:
    """Return the function *name* of the user's script.

    A function defined under ``if __name__ == "__main__"`` is missing, and is rebuilt from *code*.
    """
    function = imported_attribute("__main__", name)
    if function is None:
        function = make_function(code, "__main__", name, True)
        function.__defaults__, function.__kwdefaults__ = defaults, keyword_defaults
    return function


def fill_function(function: Any, state: Any) -> None:
    """Complete a function from :func:`make_function`; the two steps let it refer to itself."""
    defaults, keyword_defaults, attributes, variables, closure = state
    function.__defaults__, function.__kwdefaults__ = defaults, keyword_defaults
    vars(function).update(attributes)
    function.__globals__.update(variables)
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):
        if name in closure:
            cell.cell_contents = closure[name]


def make_class(
    metaclass: Callable[..., type], name: str, bases: tuple[type, ...], attributes: dict[str, Any]
) -> type:
    """Create a class with the *attributes* needed at creation; :func:`fill_class` adds the rest."""
    namespace: Any = metaclass.__prepare__(name, bases)  # type: ignore[attr-defined]
    for key, item in attributes.items():  # one by one, because an Enum's namespace checks each
        namespace[key] = item
    cls = metaclass(name, bases, namespace)
    if attributes["__qualname__"] == name:  # results refer to the class through its module
        vars(sys.modules[attributes["__module__"]]).setdefault(name, cls)
    return cls


def fill_class(cls: type, attributes: dict[str, Any]) -> None:
    """Set the remaining *attributes* of a new class, such as its methods."""
    for name, item in attributes.items():
        setattr(cls, name, item)


def decode_array(data: bytes) -> Any:
    """Decode a numpy array or pandas object."""
    return codec.decode(data, codec.Registry({}), SIGNED_BUDGET)


class Unpickler(pickle.Unpickler):
    """Loads a trusted pickle from the submitting program, resolving its persistent ids.

    Paths are resolved relative to *program_directory*, and random generators through *generators*.
    """

    def __init__(self, data: bytes, program_directory: str, generators: Mapping[Any, Any]) -> None:
        super().__init__(io.BytesIO(data))
        self._program_directory = program_directory
        self._generators = generators

    def find_class(self, module: str, name: str) -> Any:
        """Look up *module*.*name*, adding advice to the error if it is missing."""
        try:
            return super().find_class(module, name)
        except AttributeError as error:
            advice = 'define it above `if __name__ == "__main__"`, as volunteers import the script'
            raise AttributeError(str(error) + ": " + advice) from None

    def persistent_load(self, reference: Any) -> Any:
        """Resolve a *reference*, which has one of three forms.

        "path data/a.csv"                   a path
        ("rng", "Generator", "PCG64")       a random generator: its name and classes
        ("numpy",)                          a module
        """
        if type(reference) is str:
            return decode_path(reference, self._program_directory)
        if len(reference) > 1:
            return self._generators[reference]
        (module,) = reference
        __import__(module)
        return sys.modules[module]
