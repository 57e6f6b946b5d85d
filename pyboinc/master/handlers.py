"""Validates the callbacks passed to pyboinc_master, and annotates the errors they raise."""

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
    """Return whether *handler* should be called as ``handler(output, job)``.

    It should if its second parameter is required or is named ``job``.  Any other optional parameter
    is the program's own, as in ``lambda output, total=total: ...``.
    """
    try:
        parameters = inspect.signature(handler).parameters.values()
    except (TypeError, ValueError):
        return False
    kinds = inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD
    positional = [parameter for parameter in parameters if parameter.kind in kinds]
    if len(positional) < 2:
        return False
    second = positional[1]
    return second.default is second.empty or second.name == "job"


def _check_function(name: str, function: object, argument_count: int) -> None:
    """Raise :class:`ConfigurationError` unless *function* accepts *argument_count* arguments.

    Coroutine and generator functions are rejected too, because calling one would silently do
    nothing.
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
        return  # some C functions have no signature
    try:
        signature.bind(*[None] * argument_count)
    except TypeError as error:
        raise ConfigurationError(
            f"{name}{signature} cannot be called with {pluralize(argument_count, 'argument')}: "
            f"{error}; expected make_calls(), handle_result(output) or (output, job), and "
            "handle_error(failure)"
        ) from error


def add_job_note(error: BaseException, outcome: OutcomeFile, index: int, is_new: bool) -> None:
    """Add a note to a handler's *error* that names the job and says that nothing is lost.

    *is_new* is False if an earlier run already handled the outcome.
    """
    if isinstance(error, (PyboincError, KeyboardInterrupt)):
        return
    content = "failure" if outcome.kind == ERROR else "output"
    if is_new:
        advice = f"which stays in new/{outcome.file}. Fix the handler and run the same command"
    else:
        advice = (
            "which was handled before: a restarted master gets all results again. Make the "
            "handler accept a result twice, as 'insert or replace' does in SQL"
        )
    error.add_note(
        f"pyboinc: this happened while handling the {content} of job {index}, {advice}; nothing is "
        "lost"
    )
