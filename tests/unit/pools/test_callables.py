"""Tests how unusual callables are copied for a pool, and which are refused."""

from __future__ import annotations

import marshal
import pickle
import re
import threading

import pytest
from pools.units_module import UNITS

from pyboinc.pools import pickles


class Finalized:
    """An object with a finalizer, which would also run when a copy of it is discarded."""

    def __del__(self) -> None:
        """A real finalizer might remove a directory that the function still needs."""


class Unloadable:
    """Can be pickled, but raises an exception when it is unpickled."""

    def __reduce__(self) -> tuple:
        return int, ("not a number",)


def test_function_with_globals_of_its_own_is_refused() -> None:
    function = eval("lambda: UNITS", {"__name__": __name__, "UNITS": "others"})
    with pytest.raises(pickle.PicklingError, match="belong to no imported module"):
        pickles.dumps(function)


def test_attribute_that_cannot_be_copied_is_left_out_with_a_warning(
    capsys: pytest.CaptureFixture[str],
) -> None:
    def function() -> int:
        return 1

    function.lock = threading.Lock()
    function.error = Unloadable()
    function.workspace = Finalized()
    function.__wrapped__ = Unloadable()
    function.factor = 5
    assert vars(pickles.loads(pickles.dumps(function))) == {"factor": 5}
    pickles.dumps(function)
    warned = re.findall(r"warning: the attribute (\w+)", capsys.readouterr().err)
    assert warned == ["lock", "error", "workspace"]


def test_annotation_that_cannot_be_copied_becomes_text() -> None:
    def function() -> None:
        pass

    unloadable = Unloadable()
    lock = threading.Lock()
    function.__annotations__ = {"a": unloadable, "b": lock, "c": int}
    copy = pickles.loads(pickles.dumps(function))
    assert copy.__annotations__ == {"a": repr(unloadable), "b": repr(lock), "c": int}


def test_stored_wrapper_gets_the_globals_of_the_module_that_defines_it() -> None:
    """Old releases pickled a wrapper with the module of the wrapped function, here ``math``.

    When such a pickle is loaded, the wrapper must still find ``UNITS`` in its real module.
    """
    code = marshal.dumps((lambda: UNITS).__code__)
    assert pickles._rebuild_function(code, "math", "floor", None, None, None)() == UNITS
