"""Tests ``pyboinc output``, which shows a job's input, its output and what it printed."""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
from collections import namedtuple
from dataclasses import dataclass
from enum import Enum
from functools import partial
from pathlib import Path

import numpy as np
import pytest
from runs.cli_apps import wait_for

from pyboinc.cli.output import _new_lines
from pyboinc.pools import pickles
from pyboinc.shipping.validation.job_formats import format_of
from pyboinc.utils.messages.formatting import without_overwritten


def test_slave_stdout_keeps_standard_stream_interface() -> None:
    """Existing slaves may use ``buffer``, ``reconfigure`` or the descriptor, or print any text."""
    program = (
        "import sys, subprocess; from pyboinc.slave import stdout; stdout.send_to_stderr()\n"
        "sys.stdout.reconfigure(line_buffering=False)\n"
        "sys.stdout.buffer.write(b'bytes '); print('\\udcff \\u2603')\n"
        "subprocess.run([sys.executable, '-c', 'print(1)'], stdout=sys.stdout, check=True)\n"
        "sys.stdout.close(); stdout.flush_with_tail()"
    )
    run = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True)
    assert (run.stdout, run.stderr) == (b"1\n", "bytes \\udcff \u2603\n".encode())


# Inputs and outputs are displayed without importing the user's classes.


class Plain:
    """An object with attributes."""

    def __init__(self, **attributes: object) -> None:
        self.__dict__.update(attributes)

    def method(self) -> None:
        """Do nothing."""


@dataclass(frozen=True, slots=True)
class Fields:
    """A dataclass with slots, whose state is pickled as a list."""

    x: int


class Colour(Enum):
    """An enumeration, whose members are pickled by value."""

    RED = 1


Pair = namedtuple("Pair", "a b")


class Numbers(list):  # type: ignore[type-arg]
    """A subclass of list."""


class Scores(dict):  # type: ignore[type-arg]
    """A subclass of dict, like the results of `scipy.optimize`."""


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (Plain(a=1, b=[Fields(2), None]), "Plain(a=1, b=[Fields(2), None])"),
        (Colour.RED, "Colour(1)"),
        (Pair(1, "x"), "Pair(1, 'x')"),
        ({Fields(1): {2}}, "{Fields(1): {2}}"),
        (np.arange(3.0), "array([0., 1., 2.])"),
        (partial(wait_for, 3, master=None), "partial(wait_for, 3, master=None)"),
        (Plain(a=1).method, "Plain(a=1).method"),
        ("\x1b[2J", "'\\x1b[2J'"),
        (Numbers([1, 2]), "Numbers([1, 2])"),
        (Scores(a=1, b=[2]), "Scores({'a': 1, 'b': [2]})"),
        (np.longdouble(1), " bytes, which only the program itself can read>"),
        ("x" * 5000, "... (5,002 characters)"),
    ],
)
def test_values_are_shown_without_importing_their_classes(value: object, text: str) -> None:
    """An expected *text* that starts with a space or a dot only gives the end of what is shown."""
    data = pickle.dumps(value, 4)
    if b"getattr" in data:  # early releases of Python 3.11 pickle enum members by name
        text = text.replace("Colour(1)", "Colour.RED")
    shown = format_of("app_slave.py").texts(data, None).input
    assert shown == text or (text.startswith((" ", ".")) and shown.endswith(text))


def test_calls_of_functions_are_shown_as_calls() -> None:
    calls = [pickle.dumps(call, 4) for call in [((1.0,), {"power": 2}), ((3.0,), {})]]
    traceback = "Traceback (most recent call last):\n  ...\nValueError: no\nSee the guide.\n"
    raised = {1: ("builtins", "ValueError", ("no",), {}, traceback)}
    job_input = pickle.dumps((calls, {}), 4)
    output = pickle.dumps(([0.5, None], raised), 4)
    texts = format_of("fit.model.call.py").texts(job_input, output)
    assert texts.calls == "model(1.0, power=2) = 0.5\nmodel(3.0) raised ValueError: no"
    assert texts[:2] == ("", "")
    assert texts.first_call == ("model(1.0, power=2)", "0.5")
    # Calls with plain arguments are stored as one list for each argument.
    columns = pickle.dumps([[1.0, 2.0], ["a", "b"]], 4)
    assert (
        format_of("fit.model.call.py").texts(columns, None).calls
        == "model(1.0, 'a')\nmodel(2.0, 'b')"
    )
    # All method calls share one generated slave, and have the method as their first argument.
    wrapped = pickle.dumps(([pickle.dumps(((Plain(k=3).method, 2), {}), 4)], {}), 4)
    shown = format_of("pyboinc.slave.functions.call.call.py").texts(wrapped, None)
    assert shown.calls == "Plain(k=3).method(2)"


def test_malformed_call_list_is_shown_as_is() -> None:
    """An output comes from an untrusted host, so it may have any shape."""
    job_input = pickle.dumps([((1,), {})], 4)
    texts = format_of("fit.model.call.py").texts(job_input, pickle.dumps("lies", 4))
    assert texts[:3] == ("[((1,), {})]", "'lies'", "")
    assert (
        format_of("fit.model.call.py").texts(job_input, pickle.dumps(([], 1), 4)).output
        == "([], 1)"
    )
    # This pickle calls m._function() without arguments.  A pool pickles a lambda as a call of a
    # function of that name, whose arguments the display would look into.
    like_a_lambda = b"\x80\x04\x8c\x01m\x8c\t_function\x93)R."
    assert format_of("app_slave.py").texts(job_input, like_a_lambda).output == "_function()"


def test_function_is_shown_by_its_name_and_file(tmp_path: Path) -> None:
    """A pool names its generated slave MODULE.FUNCTION.call.py, which users should not see."""
    (tmp_path / "fit.py").touch()
    names = ["app_slave.py", "fit.model.call.py", "math.sqrt.call.py", "notebook.f.call.py"]
    shown = [format_of(name).program_name(tmp_path) for name in names]
    assert shown == ["app_slave.py", "model() of fit.py", "sqrt() of math", "f()"]
    assert os.listdir(tmp_path) == ["fit.py"]


def test_lambda_is_shown_by_its_name() -> None:
    output = pickles.dumps(lambda: 0)
    assert format_of("app_slave.py").texts(pickle.dumps(0), output).output.endswith(".<lambda>")


@pytest.mark.parametrize(
    ("earlier", "text", "new"),
    [
        ("", "a\n", ["a"]),
        ("a\n", "a\n", []),
        ("a\n", "", []),
        ("a\n", "a\nb\n", ["b"]),
        ("a\nb\n", "b\nc\n", ["c"]),
        ("b\n", "a\nb\nc\n", ["c"]),
        ("a\n", "y\nz\n", ["[...]", "y", "z"]),
        ("a\n10 %", "a\n20 %\r30 %", ["30 %"]),
        ("a\n99 %", "a\n99 %\nb\n", ["b"]),
    ],
)
def test_follow_shows_only_what_is_new(earlier: str, text: str, new: list[str]) -> None:
    assert _new_lines(earlier, without_overwritten(text)) == new
