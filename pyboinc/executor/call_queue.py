"""Makes the jobs of one function of the user's program, and checks its earlier results.

A key does not see everything on which a result depends.  So after an edit of the program one
earlier call is computed again, and its results are compared: the *check*.  If they differ, all
calls of that edition are computed anew, unless the function gives another result each time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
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
"""How much several calls may have to share a job."""

_CHECKS_FILE = "checked"
"""The file in ``.pyboinc`` with pairs of editions: results of the first hold for the second."""

_MAX_CHECK_CANDIDATES = 1000
"""Among how many earlier calls the one for the check is chosen."""

_MAX_NAMES_SHOWN = 3


@dataclass
class _Check:
    """A *call* that is computed again, because its earlier result is of another *edition*."""

    call: Call
    edition: bytes
    earlier_keys: dict[str, bytes]
    """The keys of what the earlier call has produced."""
    repeated_keys: dict[str, bytes] = field(default_factory=dict)
    """The keys of what *call* has produced, if these differ."""
    postponed: list[Call] = field(default_factory=list)
    """Calls that wait to know whether results of that edition hold."""


class CallQueue:
    """The calls of a *function* that have no job yet.

    For ``new_calls`` nobody has looked in *earlier* runs yet; ``waiting`` ones need a job.
    """

    def __init__(self, function: ProgramFunction, calls: Calls, earlier: EarlierResults) -> None:
        self.function, self.name = function, function.name
        self.new_calls: list[Call] = []
        self.waiting: deque[Call] = deque()
        self.call_time = CallTime()
        self._earlier = earlier
        self._checks_path = Path(function.state_folder, _CHECKS_FILE)
        self._is_valid = dict.fromkeys(self._valid_editions(function.edition_key), True)
        self._check: _Check | None = None
        self._has_explained = False
        calls.store_function_bundle(function.archive)

    def _valid_editions(self, edition: bytes) -> set[bytes]:
        """Return this *edition*, and those whose results were found to hold for it."""
        file = self._checks_path
        lines = file.read_text("ascii").splitlines() if file.exists() else []
        pairs = [line.split() for line in lines]
        valid, todo = set[str](), [edition.hex()]
        while todo:
            if (later := todo.pop()) not in valid:
                valid.add(later)
                todo += [earlier for earlier, other in pairs if other == later]
        return {bytes.fromhex(key) for key in valid}

    def prepare_archive(self, _: Iterable[Call]) -> Bundle:
        """Return the archive for a job with these calls."""
        return self.function.archive

    # Earlier results.

    def explain_new_calls(self) -> str | None:
        """Return, once, why calls are made anew though there are earlier ones."""
        if self._has_explained:
            return None
        self._has_explained = True
        parts = self._earlier.changed_parts(self.function)
        if not parts:
            return None
        parts = [part for part in parts if part != self.name] or parts  # that leads to the others
        names = shorten_list([*dict.fromkeys(map(display_name, parts))], _MAX_NAMES_SHOWN)
        return f"{self.name}() is computed anew: since the last run {names} changed"

    def best_check_first(self, calls: list[Call]) -> list[Call]:
        """Return *calls* with the best one for a check first: that with the longest result.

        A short one may stay the same by chance, and a zero most of all.
        """
        if self._check is not None:
            return calls
        sizes = {}
        for number, call in enumerate(calls[:_MAX_CHECK_CANDIDATES]):
            earlier = self._earlier.find(call.key, self.function, self._is_valid)
            if earlier and self._earlier.edition_of(earlier) not in self._is_valid:
                sizes[number] = self._earlier.result_size(earlier)
        if not sizes:
            return calls
        best = max(sizes, key=sizes.__getitem__)
        return [calls[best], *calls[:best], *calls[best + 1 :]]

    def take_earlier(self, call: Call) -> EarlierCall | None:
        """Return an earlier call with the result for *call*, if there is one that holds.

        This may begin a check, for which other calls then have to wait.
        """
        while earlier := self._earlier.find(call.key, self.function, self._is_valid):
            edition = self._earlier.edition_of(earlier)
            if self._is_valid.get(edition) and self._can_end(earlier, edition):
                self._earlier.take(call.key, earlier)
                self._has_explained = True
                return earlier
            if edition not in self._is_valid and self._begin_check(call, edition, earlier):
                return None
            self._earlier.take(call.key, earlier)  # it is not done yet, or does not hold
        return None

    def _can_end(self, earlier: EarlierCall, edition: bytes) -> bool:
        """Whether the job of an *earlier* call is done or can still be.

        It needs a copy of the program as it was then: the same *edition*.
        """
        return edition == self.function.edition_key or self._earlier.is_done(earlier)

    def _begin_check(self, call: Call, edition: bytes, earlier: EarlierCall) -> bool:
        """Have *call* computed again, unless there is a check; False if *earlier* is not done."""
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
        """Let *call* wait for the check, if that decides on its earlier result; return whether."""
        if self._check is None:
            return False
        earlier = self._earlier.find(call.key, self.function, self._is_valid)
        if earlier is None or self._earlier.edition_of(earlier) in self._is_valid:
            return False
        self._check.postponed.append(call)
        return True

    @property
    def is_checking(self) -> bool:
        """Whether a check decides on earlier results now."""
        return self._check is not None

    def is_check(self, call: Call) -> bool:
        """Whether *call* is computed only for the check."""
        return self._check is not None and call is self._check.call

    def compare(self, output: JobOutput | None, number: int = 0) -> str | None:
        """Compare a result of the check's call with the earlier one.

        It is that with this *number* in the *output* of a job; None if the job has failed.  If the
        first one differs, the call is computed once more, to see whether it does so each time.
        Return what to tell the user, if anything.
        """
        check = self._check
        assert check is not None
        keys = output.keys_of(number) if output else {"its result": b""}
        # A file that only the earlier call has written is no difference: now it was there already.
        differing = [name for name, key in keys.items() if check.earlier_keys.get(name) != key]
        if output is not None and output.is_random(number):
            differing = []
        if differing and not check.repeated_keys:
            check.repeated_keys = keys
            check.call = replace(check.call, future=Future())
            self.waiting.appendleft(check.call)
            return None
        is_valid = all(keys[name] != check.repeated_keys.get(name) for name in differing)
        self._check = None
        self.new_calls += check.postponed
        self._is_valid |= dict.fromkeys(self._valid_editions(check.edition), is_valid)
        if not is_valid:
            return f"{self.name}() is computed anew: it gives another result than before"
        with self._checks_path.open("a", encoding="ascii") as file:
            file.write(f"{check.edition.hex()} {self.function.edition_key.hex()}\n")
        return None

    # Jobs.

    def take_calls(self, max_calls: int) -> list[Call]:
        """Take up to *max_calls* that wait, for the next job; drop those that were cancelled."""
        calls: list[Call] = []
        input_bytes = 0
        while self.waiting:
            call = self.waiting[0]
            if calls and len(calls) >= min(max_calls, call.max_calls_in_job):
                break
            input_bytes += self.input_size(call)
            if calls and (input_bytes > _MAX_INPUT_BYTES or call.chunk is not calls[0].chunk):
                break
            if call.chunk is not None:
                max_calls = call.max_calls_in_job
            self.waiting.popleft()
            if call.future.done():
                continue
            if call.future.running() or call.future.set_running_or_notify_cancel():
                calls.append(call)
        return calls

    def input_size(self, call: Call) -> int:
        """Return about how many bytes a *call* takes in the input of its job."""
        return len(call.content) if type(call.content) is bytes else 64 * len(call.content)

    def encode_input(self, calls: list[Call], _: Bundle) -> bytes:
        """Return the input of a job with these *calls*."""
        return self._encode(calls, {})

    def _encode(self, calls: list[Call], attachments: dict[str, bytes]) -> bytes:
        contents: Any = [call.content for call in calls]
        are_plain = all(type(content) is tuple and content for content in contents)
        if are_plain and not attachments and len({*map(len, contents)}) == 1:
            # A list for each argument is read a hundred times faster than a tuple for each call.
            contents = list(map(list, zip(*contents, strict=True)))
        else:
            contents = contents, attachments
        keys = b"".join(call.key for call in calls)
        return codec.encode((keys, contents), f"the calls of {self.name}()", codec.Registry({}))
