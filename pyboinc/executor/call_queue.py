"""Queues the calls of one function until they become jobs, and verifies its earlier results.

Earlier results are found by the call's *key*, a hash of the function and its arguments.  A key
can't cover everything that a result depends on, so each result also belongs to an *edition*: the
version of the program that computed it.  When the edition changes, one earlier call is recomputed
and the two results are compared; this is the *check*.  If they differ, all results of the old
edition are discarded, unless the function returns a different result on every call.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from pyboinc import codec
from pyboinc.app.bundle import Bundle
from pyboinc.executor.earlier_results import EarlierCall, EarlierResults
from pyboinc.executor.job_sizes import CallTime
from pyboinc.executor.program_calls import Call, JobOutput
from pyboinc.executor.program_function import ProgramFunction
from pyboinc.master.calls import Calls
from pyboinc.printed import shorten_list
from pyboinc.reuse.function_keys import display_name

_MAX_INPUT_BYTES = 4 << 20
"""The input size limit for a job with several calls."""

_CHECKS_FILE = "checked"
"""The file in ``.pyboinc`` that lists pairs of editions, old then new, that passed a check."""

_BYTES_PER_ARGUMENT = 64
"""The estimated encoded size of a plain argument."""

_MAX_CHECK_CANDIDATES = 1000
"""How many calls are considered when choosing the call for a check."""

MAX_NAMES_SHOWN = 3


@dataclass
class _Check:
    """A *call* that is recomputed to test whether results of another *edition* are still valid."""

    call: Call
    edition: bytes
    earlier_keys: dict[str, bytes]
    """Hashes of what the call produced in the earlier run."""
    repeated_keys: dict[str, bytes] = field(default_factory=dict)
    """Hashes from the first recomputation, if they differed from ``earlier_keys``."""
    postponed: list[Call] = field(default_factory=list)
    """Calls that are waiting for the verdict on this edition."""


class CallQueue:
    """The calls of *function* that are not yet part of a job.

    ``new_calls`` have not been looked up in the *earlier* results yet; ``waiting`` calls need a
    job.
    """

    def __init__(self, function: ProgramFunction, calls: Calls, earlier: EarlierResults) -> None:
        self.function, self.name = function, function.name
        self.new_calls: list[Call] = []
        self.waiting: deque[Call] = deque()
        self.call_time = CallTime()
        self._earlier = earlier
        self._checks_path = Path(function.state_folder, _CHECKS_FILE)
        self._edition_verdicts = dict.fromkeys(self._valid_editions(function.edition_key), True)
        self._check: _Check | None = None
        self._has_explained = False
        calls.store_function_bundle(function.archive)

    def _valid_editions(self, edition: bytes) -> set[bytes]:
        """Return *edition* and all editions linked to it by a chain of passed checks."""
        file = self._checks_path
        lines = file.read_text("ascii").splitlines() if file.exists() else []
        passed_checks = [line.split() for line in lines]
        valid: set[str] = set()
        pending = [edition.hex()]
        while pending:
            current = pending.pop()
            if current not in valid:
                valid.add(current)
                pending += [old for old, new in passed_checks if new == current]
        return {bytes.fromhex(key) for key in valid}

    def prepare_archive(self, _: Sequence[Call]) -> Bundle:
        """Return the archive for a job with these calls."""
        return self.function.archive

    # Earlier results.

    def explain_new_calls(self) -> str | None:
        """Explain why earlier results can't be reused; return None after the first time."""
        if self._has_explained:
            return None
        self._has_explained = True
        parts = self._earlier.changed_parts(self.function)
        if not parts:
            return None
        root_causes = [part for part in parts if part != self.name]
        unique_names = dict.fromkeys(map(display_name, root_causes or parts))
        names = shorten_list(list(unique_names), MAX_NAMES_SHOWN)
        return f"{self.name}() is computed anew: since the last run {names} changed"

    def best_check_first(self, calls: list[Call]) -> list[Call]:
        """Return *calls* with the best candidate for a check moved to the front.

        That is the call with the longest earlier result: a short result, above all a zero, may stay
        the same by chance.
        """
        if self._check is not None:
            return calls
        sizes = {}
        for number, call in enumerate(calls[:_MAX_CHECK_CANDIDATES]):
            earlier = self._earlier.find(call.key, self.function, self._edition_verdicts)
            if earlier and self._earlier.edition_of(earlier) not in self._edition_verdicts:
                sizes[number] = self._earlier.result_size(earlier)
        if not sizes:
            return calls
        best = max(sizes, key=sizes.__getitem__)
        return [calls[best], *calls[:best], *calls[best + 1 :]]

    def take_earlier(self, call: Call) -> EarlierCall | None:
        """Claim and return an earlier call whose result is valid for *call*, if there is one.

        As a side effect this may start a check, which other calls must then wait for.
        """
        while earlier := self._earlier.find(call.key, self.function, self._edition_verdicts):
            edition = self._earlier.edition_of(earlier)
            if self._edition_verdicts.get(edition) and self._can_finish(earlier, edition):
                self._earlier.take(call.key, earlier)
                self._has_explained = True
                return earlier
            if edition not in self._edition_verdicts and self._begin_check(call, edition, earlier):
                return None
            self._earlier.take(call.key, earlier)  # discard it: unfinished or invalid
        return None

    def _can_finish(self, earlier: EarlierCall, edition: bytes) -> bool:
        """Whether the job of the *earlier* call has finished or can still finish.

        An unfinished job runs in a copy of the program, which must be of the same *edition*.
        """
        return edition == self.function.edition_key or self._earlier.is_done(earlier)

    def _begin_check(self, call: Call, edition: bytes, earlier: EarlierCall) -> bool:
        """Start a check with *call* unless one is running; False if *earlier* has no output."""
        if self._check is None:
            output = self._earlier.read_output(earlier.job)
            if output is None:
                return False
            repeated_call = replace(call, future=Future(), chunk=None)
            self._check = _Check(repeated_call, edition, output.keys_of(earlier.number))
            self.waiting.append(repeated_call)
            self._has_explained = True
        return True

    def postpone(self, call: Call) -> bool:
        """Postpone *call* if its earlier result awaits the running check; return True if so."""
        if self._check is None:
            return False
        earlier = self._earlier.find(call.key, self.function, self._edition_verdicts)
        if earlier is None or self._earlier.edition_of(earlier) in self._edition_verdicts:
            return False
        self._check.postponed.append(call)
        return True

    @property
    def is_checking(self) -> bool:
        """Whether a check is in progress."""
        return self._check is not None

    def is_check(self, call: Call) -> bool:
        """Whether *call* exists only for the check."""
        return self._check is not None and call is self._check.call

    def compare(self, output: JobOutput | None, number: int = 0) -> str | None:
        """Compare the check's result with the earlier one; return a message for the user, if any.

        *number* is the call's position in the job's *output*, which is None if the job failed.
        After a first mismatch the call is queued once more, to detect a nondeterministic function.
        """
        check = self._check
        assert check is not None
        keys = output.keys_of(number) if output else {"its result": b""}
        # Ignore files that only the earlier call wrote: this time they already existed.
        differing = [name for name, key in keys.items() if check.earlier_keys.get(name) != key]
        if output is not None and output.is_random(number):
            differing = []
        if differing and not check.repeated_keys:
            check.repeated_keys = keys
            check.call = replace(check.call, future=Future())
            self.waiting.appendleft(check.call)
            return None
        # A difference counts only if both recomputations agree on it.
        is_valid = not any(keys[name] == check.repeated_keys.get(name) for name in differing)
        self._check = None
        self.new_calls += check.postponed
        self._edition_verdicts |= dict.fromkeys(self._valid_editions(check.edition), is_valid)
        if not is_valid:
            return f"{self.name}() is computed anew: it gives another result than before"
        with self._checks_path.open("a", encoding="ascii") as file:
            file.write(f"{check.edition.hex()} {self.function.edition_key.hex()}\n")
        return None

    # Jobs.

    def take_calls(self, max_calls: int) -> list[Call]:
        """Remove and return up to *max_calls* calls for the next job, skipping cancelled calls."""
        calls: list[Call] = []
        input_bytes = 0
        while self.waiting:
            call = self.waiting[0]
            if calls and len(calls) >= min(max_calls, call.max_calls_in_job):
                break
            input_bytes += self.input_size(call)
            if calls and (input_bytes > _MAX_INPUT_BYTES or call.chunk is not calls[0].chunk):
                break
            if call.chunk is not None:  # the program chose the job's size
                max_calls = call.max_calls_in_job
            self.waiting.popleft()
            if not call.future.done() and call.start():
                calls.append(call)
        return calls

    def input_size(self, call: Call) -> int:
        """Estimate how many bytes *call* adds to the input of its job."""
        length = len(call.content)
        return length if type(call.content) is bytes else length * _BYTES_PER_ARGUMENT

    def encode_input(self, calls: list[Call], _: Bundle) -> bytes:
        """Return the input of a job with these *calls*."""
        return self._encode(calls, {})

    def _encode(self, calls: list[Call], attachments: dict[str, bytes]) -> bytes:
        contents: Any = [call.content for call in calls]
        are_plain = all(type(content) is tuple and content for content in contents)
        if are_plain and not attachments and len({*map(len, contents)}) == 1:
            # One list per argument decodes a hundred times faster than one tuple per call.
            contents = [list(column) for column in zip(*contents, strict=True)]
        else:
            contents = contents, attachments
        keys = b"".join(call.key for call in calls)
        return codec.encode((keys, contents), f"the calls of {self.name}()", codec.Registry({}))
