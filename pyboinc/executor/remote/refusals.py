"""Keeps a program from overlooking that PyBOINC could not run its calls on other computers.

Such a *refusal* reaches the program as the exception of each affected call.  But many scripts catch
the errors of single calls and go on, or never look at their futures.  So the pool raises the
refusal again when it is shut down.  It does not if the program has met just one, because then it
has given up the rest, as ``map`` does.  A refusal that has not ended the program is shown at exit.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from concurrent.futures import Future
from copy import copy
from types import TracebackType
from typing import Any

from pyboinc.errors import ConfigurationError, EncodeError, SlaveError
from pyboinc.master.exits import has_shown_error
from pyboinc.messages.formatting import printable
from pyboinc.messages.log import say


class Refusals:
    """The refusals among the outcomes of one pool's calls."""

    def __init__(self) -> None:
        self.first: BaseException | None = None
        # Raising an exception extends its traceback, which shows that the program has met it.
        self._unchecked: dict[int, tuple[BaseException, TracebackType | None]] = {}

    def watch(self, future: Future[Any]) -> None:
        future.add_done_callback(self._on_done)

    def _on_done(self, future: Future[Any]) -> None:
        error = None if future.cancelled() else future.exception()
        if isinstance(error, ConfigurationError | EncodeError | SlaveError):
            self.first = self.first or error
            self._unchecked.setdefault(id(error), (error, error.__traceback__))

    def raise_if_overlooked(self) -> None:
        errors = list(self._unchecked.values())
        self._unchecked = {}
        met = sum(error.__traceback__ is not traceback for error, traceback in errors)
        is_leaving_by_error = sys.exc_info()[1] is not None
        if errors and met != 1 and not is_leaving_by_error:
            raise errors[0][0].with_traceback(None)


def own_copy(error: Exception) -> Exception:
    """Return a copy of a refusal for one call, so that it shows whether that call's was raised."""
    duplicate = copy(error)
    duplicate.__cause__ = error.__cause__
    return duplicate


def show_first_if_hidden(pools: Iterable[Refusals]) -> None:
    first = next(filter(None, (refusals.first for refusals in pools)), None)
    if first is not None and not has_shown_error():
        say(f"pyboinc: calls have failed: {printable(str(first))}")
