"""Tests that a call's exception is rebuilt safely, whatever description a host sends for it.

A *description* is a tuple of the exception's module, class name, arguments, attributes and
traceback text.  An exception that can't be rebuilt is replaced by a ``PyboincError``.
"""

from __future__ import annotations

from typing import Any

import pytest

from pyboinc.errors import PyboincError
from pyboinc.pools.exceptions import rebuild_exception

HUGE_NUMBER = 1 << 100


@pytest.mark.parametrize(
    ("name", "arguments", "expected_class"),
    [
        ("ValueError", (1, "x"), ValueError),
        ("FileNotFoundError", (2, "none", "a.txt"), FileNotFoundError),
        ("UnicodeDecodeError", ("utf8", b"", HUGE_NUMBER, 1, "x"), UnicodeDecodeError),
        ("BlockingIOError", (1, "x", HUGE_NUMBER), PyboincError),
        ("ExceptionGroup", ("many", ("builtins", "KeyError", ("a",), {}, "")), ExceptionGroup),
        ("ExceptionGroup", ("none",), PyboincError),
        ("ExceptionGroup", ("x", ("builtins", "SystemExit", (), {}, "")), ExceptionGroup),
        ("SystemExit", (0,), PyboincError),
        ("KeyboardInterrupt", (), PyboincError),
        ("ExceptionGroup", (), PyboincError),
        ("int", (), PyboincError),
    ],
)
def test_any_exception_description_can_be_rebuilt(
    name: str, arguments: Any, expected_class: type
) -> None:
    """An invalid description must not raise, because that would end the script's other calls."""
    error = rebuild_exception(
        (
            "builtins",
            name,
            arguments,
            {"code": 1},
            "Traceback (most recent call last):\nit failed\n",
        )
    )
    assert isinstance(error, expected_class)
    assert "it failed" in str(error.__cause__)


def test_traceback_from_a_host_is_escaped_but_its_exception_is_unchanged() -> None:
    text = "\x1b[2Jfailed"
    error = rebuild_exception(
        ("builtins", "ValueError", (text,), {}, f"Traceback (most recent call last):\n{text}\n")
    )
    assert error.args == (text,)
    assert "Traceback (most recent call last):\n\\x1b[2Jfailed" in str(error.__cause__)
    substitute = rebuild_exception(
        ("unknown", "Error", (text,), {}, f"Traceback (most recent call last):\n{text}\n")
    )
    assert str(substitute) == "\\x1b[2Jfailed"
