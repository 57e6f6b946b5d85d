"""Runs the user's ``validate`` and ``compare`` in a fork, so that they can't crash or hang us.

If the user's code exits or times out, the job's output counts as invalid, or the two outputs as
different.  The emulated project, the simulator and a real project's validator script use this.
"""

from __future__ import annotations

import os
import select
import signal
import sys
import time
import warnings
from collections.abc import Callable, Collection, Iterable
from itertools import chain
from pathlib import Path
from typing import NoReturn

from pyboinc.app.output_rules import OutputValidator
from pyboinc.app.user_classes import TYPES_FILE, UserClasses
from pyboinc.app.user_rules import UserRules, load_user_rules
from pyboinc.codec.agreement import CloseTo, bitwise
from pyboinc.errors import BackendError
from pyboinc.log import log, say

MAX_VERDICT_SECONDS = 60.0
"""How long ``validate`` or ``compare`` may take."""

_NEED_CHECK_SECONDS = 1.0
"""The interval between checks that the answer is still needed."""

_END_MARKER = "\0"
"""Terminates an answer; if it is missing, the process died before finishing."""


class NoAnswer(Exception):
    """The user's code exited or timed out; the message says which.

    ``beginning`` holds the part of the answer that was received.
    """

    def __init__(self, reason: str, beginning: bytes) -> None:
        super().__init__(reason)
        self.beginning = beginning.decode("utf-8", "replace")


def call_in_fork(
    function: Callable[[], Iterable[str]],
    seconds: float,
    is_needed: Callable[[], bool] = lambda: True,
) -> str:
    """Call *function* in a fork of this process; return the strings that it yields, joined.

    Raises :class:`NoAnswer` if the fork exits early or takes longer than *seconds*, and
    :class:`BackendError` if *is_needed* returns False in the meantime.
    """
    reader, writer = os.pipe()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # our web server thread is harmless
        child = os.fork()
    # A separate process group lets us also kill whatever the user's code starts.  Parent and child
    # both set it, because either may run first.
    os.setpgid(child, child)
    if child == 0:
        _write_answer(function, writer)
    os.close(writer)
    answer, deadline = b"", time.monotonic() + seconds
    try:
        while (remaining := deadline - time.monotonic()) > 0:
            if not is_needed():
                raise BackendError("the master has ended while an output was looked at")
            if select.select([reader], [], [], min(remaining, _NEED_CHECK_SECONDS))[0]:
                data = os.read(reader, 1 << 16)
                answer += data
                if answer.endswith(_END_MARKER.encode()):
                    return answer.decode().removesuffix(_END_MARKER)
                if not data:
                    raise NoAnswer("ended its process", answer)
        raise NoAnswer(f"took longer than {seconds:g} s", answer)
    finally:
        os.close(reader)
        os.killpg(child, signal.SIGKILL)
        os.waitpid(child, 0)


def _write_answer(function: Callable[[], Iterable[str]], writer: int) -> NoReturn:
    """In the forked child: write the answer to the pipe *writer*, then exit."""
    try:
        empty_input = os.open(os.devnull, os.O_RDONLY)
        os.dup2(empty_input, 0)
        for text in chain(function(), [_END_MARKER]):
            answer = text.encode("utf-8", "replace")
            while answer:
                answer = answer[os.write(writer, answer) :]
        sys.stdout.flush()
    finally:
        os._exit(1)


class Validator:
    """Validates and compares job outputs, using the rules in a job directory's ``app_types.py``.

    Outputs may contain instances of *classes*, and of classes in the modules passed to :meth:`add`.
    The methods stop waiting for the user's code once *is_needed* returns False.
    """

    def __init__(
        self,
        job_directory: Path,
        classes: UserClasses,
        max_output: int,
        is_needed: Callable[[], bool] = lambda: True,
    ) -> None:
        self._directory = job_directory
        self._classes = classes
        self._max_output = max_output
        self._is_needed = is_needed
        self._app_rules: UserRules | None = None

    def add(self, modules: Collection[str]) -> None:
        """Also accept outputs that contain classes from *modules*."""
        self._classes.add(modules)

    def _load(self) -> tuple[UserRules, OutputValidator]:
        if self._app_rules is None:
            self._app_rules = load_user_rules(self._directory)
        return self._app_rules, OutputValidator(self._classes, self._max_output, self._app_rules)

    def refusal(self, data: bytes) -> str | None:
        """Return why an output is not valid; None if it is."""
        app_rules, rules = self._load()
        if app_rules.validate is None:
            return rules.refusal(data)
        return self._ask("validate", lambda: [rules.refusal(data) or ""]) or None

    def same(self, output: bytes, other: bytes) -> bool:
        """Return whether two outputs agree."""
        app_rules, rules = self._load()
        compare = app_rules.compare
        if output == other or compare in (None, bitwise) or isinstance(compare, CloseTo):
            return rules.same(output, other)
        answer = self._ask("compare", lambda: [str(rules.same(output, other))])
        if answer not in ("True", "False"):
            say(f"pyboinc: {answer}; the outputs do not agree")
        return answer == "True"

    def _ask(self, name: str, function: Callable[[], Iterable[str]]) -> str:
        """Run the user's function *name* in a fork; return its answer, or why there is none."""
        try:
            return call_in_fork(function, MAX_VERDICT_SECONDS, self._is_needed)
        except NoAnswer as reason:
            log.warning("%s in %s %s", name, TYPES_FILE, reason)
            return f"{name} in {TYPES_FILE} {reason}"

    def tolerates_rounding(self) -> bool:
        """Return whether outputs can agree without being bit-for-bit identical."""
        return self._load()[0].compare not in (None, bitwise)
