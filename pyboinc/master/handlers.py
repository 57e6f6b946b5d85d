"""Checks the functions that a program gives to pyboinc_master, and annotates their errors."""

from __future__ import annotations

import inspect
from collections.abc import Callable

from pyboinc.errors import ConfigurationError, PyboincError
from pyboinc.jobdir import ERROR, OutcomeFile
from pyboinc.printed import pluralize


def check_functions(
    make_calls: object, handle_result: Callable[..., object], handle_error: object
) -> None:
    """Raise :class:`ConfigurationError` unless a master can call each of these functions."""
    _check_function("make_calls", make_calls, 0)
    _check_function("handle_result", handle_result, 2 if wants_job(handle_result) else 1)
    if handle_error is not None:
        _check_function("handle_error", handle_error, 1)


def wants_job(handler: Callable[..., object]) -> bool:
    """Return whether *handler* is to be called as handler(output, job).

    That is so if its second parameter has no default, or is called ``job``.  If it has another name
    and a default, it is for the program itself, as in ``lambda output, total=total: ...``.
    """
    try:
        parameters = inspect.signature(handler).parameters.values()
    except (TypeError, ValueError):
        return False
    by_position = [
        parameter for parameter in parameters if parameter.kind <= parameter.POSITIONAL_OR_KEYWORD
    ]
    if len(by_position) < 2:
        return False
    return by_position[1].default is by_position[1].empty or by_position[1].name == "job"


def _check_function(name: str, function: object, arguments: int) -> None:
    """Raise :class:`ConfigurationError` unless *function* can be called with so many *arguments*.

    Coroutines and generator functions are refused, too, because a call of one would do nothing, and
    raise no error.
    """
    if not callable(function):
        raise ConfigurationError(f"{name} is {function!r:.80}; give pyboinc_master a function")
    if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
        raise ConfigurationError(
            f"{name} would do nothing when it is called: it is async or has a yield; "
            "make it an ordinary function"
        )
    try:
        signature = inspect.signature(function)
    except (TypeError, ValueError):
        return  # some functions in C have no signature
    try:
        signature.bind(*[None] * arguments)
    except TypeError as error:
        raise ConfigurationError(
            f"{name}{signature} can not be called with {pluralize(arguments, 'argument')}: "
            f"{error}; it is make_calls(), handle_result(output) or (output, job), "
            "handle_error(failure)"
        ) from error


def add_job_note(
    error: BaseException, outcome: OutcomeFile, call: int | None, is_new: bool
) -> None:
    """Add a note to an *error* of a handler: which job it was about, and that nothing is lost.

    *is_new* is False if an earlier run has handled the outcome before.
    """
    if isinstance(error, (PyboincError, KeyboardInterrupt)):
        return
    content = "failure" if outcome.kind == ERROR else "output"
    advice = (
        f"which stays in new/{outcome.file}. Mend the handler and run the same command"
        if is_new
        else "which was handled before: a master that is run again gets all results again. Let "
        "the handler take a result twice, as 'insert or replace' does in SQL"
    )
    error.add_note(
        f"pyboinc: this happened while handling the {content} of job {call}, {advice}; nothing is "
        "lost"
    )
