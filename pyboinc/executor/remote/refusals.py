"""Keeps a program from overlooking that PyBOINC or its hosts could not run its calls.

That reaches the program as the exception of each affected call.  But many scripts catch the errors
of single calls and go on, or never look at their futures.

* A *refusal* means that PyBOINC would not run a call.  It is overlooked unless the program has met
  just one, because then it has given up the rest, as ``map`` does.  The pool raises an overlooked
  refusal again when it is shut down.
* Jobs that have *failed* on their hosts are overlooked if the program has looked at none of them.
  It may still do so after the pool has ended, so nothing is raised.

Whatever is still overlooked when a script exits becomes its exit code.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from concurrent.futures import Future
from copy import copy
from types import TracebackType
from typing import Any, TypeVar
from weakref import WeakSet

from pyboinc.errors import ConfigurationError, EncodeError, JobsFailed, PyboincError, SlaveError
from pyboinc.master.exits import has_shown_error
from pyboinc.messages.formatting import printable
from pyboinc.messages.log import say
from pyboinc.system.exit_code import replace_exit_code

_Error = TypeVar("_Error", bound=BaseException)

_seen_failures: WeakSet[JobsFailed] = WeakSet()
_passed_on: WeakSet[BaseException] = WeakSet()


def note_seen(outcome: object) -> None:
    """Note that the program has learned of a call's *outcome* without having it raised."""
    if isinstance(outcome, JobsFailed):
        _seen_failures.add(outcome)


def note_passed_on(error: BaseException) -> None:
    """Note that *error* goes to a library that reads all results, but raises only one error."""
    if isinstance(error, PyboincError):
        _passed_on.add(error)


def peek_exception(future: Future[Any]) -> BaseException | None:
    """Return ``future.exception()`` for PyBOINC's own use, which is no look by the program."""
    return Future.exception(future)


class _WatchedFuture(Future[Any]):
    """A future that tells *refusals* of its error, and knows whether the program has seen it."""

    refusals: Refusals
    was_asked = False

    def set_exception(self, exception: BaseException | None) -> None:
        # A callback could run too late, when a waiting thread has raised the exception already.
        if not self.done():
            self.refusals.note_error(self, exception)
        super().set_exception(exception)

    # A method would hide from the simulator that it is the user's code that waits.
    @property
    def exception(self) -> Any:
        self.was_asked = True
        return super().exception

    def was_looked_at(self) -> bool:
        error = peek_exception(self)
        was_raised = error is not None and error.__traceback__ is not None
        return self.was_asked or was_raised or error in _seen_failures


class Refusals:
    """The refusals and the failed jobs among the outcomes of some calls."""

    def __init__(self) -> None:
        self.first: BaseException | None = None
        """The first refusal."""
        # Raising an exception extends its traceback, which shows that the program has met it.
        self._refusals: dict[int, tuple[BaseException, TracebackType | None]] = {}
        self._checked_at_shutdown = 0
        self._failed: list[_WatchedFuture] = []

    def watch(self, future: Future[Any]) -> None:
        future.__class__ = _WatchedFuture
        assert isinstance(future, _WatchedFuture)
        future.refusals = self
        if future.done():  # its call could not be encoded
            self.note_error(future, peek_exception(future))

    def note_error(self, future: _WatchedFuture, error: BaseException | None) -> None:
        if isinstance(error, ConfigurationError | EncodeError | SlaveError):
            self.add(error)
        elif isinstance(error, JobsFailed):
            self._failed.append(future)

    def add(self, refusal: BaseException) -> None:
        self.first = self.first or refusal
        self._refusals.setdefault(id(refusal), (refusal, refusal.__traceback__))

    def _overlooked_refusal(self) -> BaseException | None:
        refusals = list(self._refusals.values())
        met = sum(error.__traceback__ is not traceback for error, traceback in refusals)
        is_passed_on = any(error in _passed_on for error, _ in refusals)
        return None if met == 1 or is_passed_on else self.first

    def raise_if_overlooked(self) -> None:
        has_news = len(self._refusals) > self._checked_at_shutdown
        self._checked_at_shutdown = len(self._refusals)
        is_leaving_by_error = sys.exc_info()[1] is not None
        if has_news and not is_leaving_by_error and (refusal := self._overlooked_refusal()):
            raise refusal.with_traceback(None)

    def overlooked(self) -> BaseException | None:
        """Return the error of a refused or failed call, if the program has overlooked these."""
        if self.first:
            return self._overlooked_refusal()
        if self._failed and not any(future.was_looked_at() for future in self._failed):
            return peek_exception(self._failed[0])
        return None


def own_copy(error: _Error) -> _Error:
    """Return a copy of a refusal for one call, so that it shows whether that call's was raised."""
    duplicate = copy(error)
    duplicate.__cause__ = error.__cause__
    return duplicate


def report_at_exit(groups: Sequence[Refusals], may_set_exit_code: bool) -> bool:
    """Show an error that has not ended the program; return whether it now fails the run."""
    overlooked = next(filter(None, (refusals.overlooked() for refusals in groups)), None)
    error = overlooked or next(filter(None, (refusals.first for refusals in groups)), None)
    if error is None or has_shown_error():
        return False
    say(f"pyboinc: calls have failed: {printable(str(error))}")
    if not (overlooked and may_set_exit_code):
        return False
    code = getattr(overlooked, "exit_code", 1)
    say(f"pyboinc: the script has gone on without their results, so the exit code is {code}")
    replace_exit_code(code)
    return True
