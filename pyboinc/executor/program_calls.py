"""Data types for a call submitted to an ``Executor``, and for what it did in a local job."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from pyboinc import codec
from pyboinc.reuse.call_reads import Reads
from pyboinc.slave.calls import PLAIN_TYPES
from pyboinc.worker.inherited_files import LogWrites

Arguments = tuple[tuple[Any, ...], dict[str, Any]]
"""The positional arguments of a call, and its keyword arguments."""

PLAIN_VALUE_BYTES = 9
"""The estimated encoded size of a plain value, such as a number."""

_MAX_PLAIN_INT_BITS = 1 << 13
"""Well below the 4300 digits beyond which Python refuses to convert an ``int`` to text."""


@dataclass(eq=False)
class Call:
    """An encoded call, with the future for its result."""

    content: tuple[Any, ...] | bytes
    """The arguments themselves if all are plain; otherwise the encoded call."""
    key: bytes
    """A hash of the function and the arguments, under which later runs look up the result."""
    future: Future[Any] = field(default_factory=Future)
    chunk: object = None
    """Calls with the same ``chunk`` object share a job; None leaves the grouping open."""
    max_calls_in_job: int = 1 << 15
    is_reused: bool = False
    """Whether its result comes from an earlier run."""
    is_spot_check: bool = False
    """Whether it only repeats an earlier call, to test that earlier results are still valid."""
    needs_reseeding: bool = False
    """Whether an earlier call received the same random generator."""

    def start(self) -> bool:
        """Mark the call's future as running; return False if the program has cancelled it."""
        return self.future.running() or self.future.set_running_or_notify_cancel()


class CallRecord(NamedTuple):
    """The outcome and the side effects of one call.  Stored outputs refer to this class by name."""

    kind: Literal["plain", "result", "raised"]
    value: Any
    """A plain value, a pickled result, or a pickled exception with the text of its traceback."""
    reads: Reads = {}  # noqa: RUF012  # never mutated
    seeds_drawn: Mapping[str, str] = {}
    """The seed of each random generator that it used; empty for an unseeded generator."""
    printed: tuple[str, str] = ("", "")
    """What it wrote to stdout and stderr."""
    logged: LogWrites = {}  # noqa: RUF012  # never mutated
    """What it wrote to files that the program has open."""

    @property
    def is_bare_value(self) -> bool:
        """Whether the record consists of a plain result and nothing else."""
        has_details = self.reads or self.seeds_drawn or any(self.printed) or self.logged
        return self.kind == "plain" and not has_details


def is_plain(value: Any) -> bool:
    """Whether *value* is a number, a string or the like, which is stored without pickling."""
    if type(value) is int:
        return value.bit_length() < _MAX_PLAIN_INT_BITS
    return type(value) in PLAIN_TYPES


def encode_job_input(name: str, calls: Sequence[Call], attachments: dict[str, bytes]) -> bytes:
    """Encode *calls* of the function *name*, with the files and large values attached to them.

    The input is ``(keys, (contents, attachments))``.  If all calls have equally many plain
    arguments and nothing else, it is ``(keys, columns)``, which decodes a hundred times faster.
    """
    keys = b"".join(call.key for call in calls)
    contents = [call.content for call in calls]
    are_plain = all(type(content) is tuple and content for content in contents)
    if are_plain and not attachments and len({*map(len, contents)}) == 1:
        body: object = [list(column) for column in zip(*contents, strict=True)]
    else:
        body = contents, attachments
    return codec.encode((keys, body), f"the calls of {name}()", codec.Registry({}))
