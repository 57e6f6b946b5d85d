"""Builds the stderr and exit status that the emulator stores for a finished job instance."""

from __future__ import annotations

from collections.abc import Collection

from pyboinc.config.limit_message import limit_message
from pyboinc.config.limits import Limits
from pyboinc.worker.run_request import RunRequest
from pyboinc.worker.slots import read_stderr
from pyboinc.worker.worker import EndedInstance

_EXIT_STATUSES = {"memory limit": 198, "disk limit": 196, "killed": 203, "stderr flood": 196}
"""BOINC's exit status for each reason to abort a task (lib/error_numbers.h)."""

_BEGINNING_LENGTH = 2_000
_END_LENGTH = 6_000
"""How many leading and trailing characters of a successful instance's stderr are kept."""

_NAMES_OF_LIMITS = {
    "memory limit": ("memory", "memory"),
    "disk limit": ("disk", "disk"),
    "time limit": ("delay_bound", "time_limit"),
    "output too big": ("max_output", "max_output"),
}
"""Maps each limit-related abort reason to (name of the setting, attribute of RunRequest)."""


def exit_status(reason: str) -> int:
    """Return the exit status that a BOINC client reports when it aborts a task for *reason*."""
    return _EXIT_STATUSES.get(reason, 1)


def stderr_to_store(
    request: RunRequest,
    ended: EndedInstance,
    batch_limits: Limits | None = None,
    in_program: Collection[str] = (),
) -> str:
    """Return an instance's stderr, plus a line naming the limit or signal that ended it, if any.

    The line also tells the user where to change the limit.  A limit counts as set in the program's
    code if it is listed in *in_program* or differs from *batch_limits*.
    """
    text = read_stderr(request.slot)
    if not ended.reason and not ended.exit_status:
        text = _shorten(text)
    if text and not text.endswith("\n"):
        text += "\n"
    if ended.reason in _NAMES_OF_LIMITS:
        name, attribute = _NAMES_OF_LIMITS[ended.reason]
        limit = getattr(request, attribute)
        is_set_by_call = getattr(batch_limits, name, limit) != limit
        is_in_program = name in in_program or is_set_by_call
        text += f"{limit_message(name, limit, ended.used, is_in_program)}\n"
    elif ended.reason:
        text += f"ended by the emulated client: {ended.reason}\n"
    elif ended.signal:
        text += f"ended by signal {ended.exit_status}\n"
    return text


def _shorten(text: str) -> str:
    left_out = len(text) - _BEGINNING_LENGTH - _END_LENGTH
    if left_out <= 0:
        return text
    beginning, end = text[:_BEGINNING_LENGTH], text[-_END_LENGTH:]
    return f"{beginning}\n[... {left_out} characters left out ...]\n{end}"
