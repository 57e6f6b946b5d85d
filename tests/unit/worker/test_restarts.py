"""Tests at which file operation the fault ``restart`` kills a slave.

The fault watches the slave's file operations with an audit hook.  The constants are audit events,
which the test passes to that hook directly.  A *step* is the saving of a checkpoint or, if the
slave has not used checkpoints, the replacing of one of its own files.  *point* says when to kill: 1
is just after the first step, 2 just before the second, 3 just after it, and so on.  A slave that
does not get that far is killed before it writes its output.  *expected* says whether the slave dies
before or after an event, and gives that event's index.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from pyboinc import process_hooks
from pyboinc.worker import restarts
from pyboinc.worker.slots import RESTART_MARKER

WRITE = os.O_WRONLY | os.O_CREAT | os.O_TRUNC

LOAD = "open", ("checkpoint", "r", os.O_RDONLY)
SAVE = "os.rename", ("checkpoint.tmp", "checkpoint")
OVERWRITE = "open", ("files/state", "w", WRITE)
REPLACE = "os.rename", ("files/state.tmp", "files/state")
OUTPUT = "open", ("out", "w", WRITE)
# Events that do not count as steps.
NO_STEPS = [
    ("open", ("files/new", "w", WRITE)),
    ("open", ("files/state", "a", os.O_WRONLY | os.O_APPEND)),
    ("open", (os.devnull, "w", WRITE)),
    ("open", (1, "w", WRITE)),
    ("import", ("json",)),
]


@pytest.mark.parametrize(
    ("point", "events", "expected"),
    [
        (1, [LOAD, SAVE, SAVE], ("after", 1)),
        (2, [LOAD, SAVE, SAVE], ("before", 2)),
        (3, [OVERWRITE, REPLACE, OVERWRITE], ("after", 1)),
        (1, [LOAD, OVERWRITE, REPLACE, SAVE], ("after", 3)),
        (6, [SAVE, OUTPUT], ("before", 1)),
        (1, [*NO_STEPS, OUTPUT], ("before", len(NO_STEPS))),
    ],
)
def test_slave_is_killed_at_chosen_step(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    point: int,
    events: list[tuple[str, Any]],
    expected: tuple[str, int],
) -> None:
    (tmp_path / "files").mkdir()
    (tmp_path / "files/state").touch()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(restarts, "sys", interpreter := Mock())
    monkeypatch.setattr(process_hooks, "subscribe", subscribe := Mock())
    monkeypatch.setattr(os, "kill", kill := Mock())
    restarts.kill_at(point, str(tmp_path))
    hook, *subscribed = subscribe.call_args.args

    moments = []
    for index, event in enumerate(events):
        if event[0] in subscribed:
            hook(*event)
        # An audit event comes before its operation.  To kill afterwards, the hook installs a
        # profile function, which Python calls later.
        if kill.called or interpreter.setprofile.called:
            moments.append(("before" if kill.called else "after", index))

    assert moments[0] == expected
    assert (tmp_path / RESTART_MARKER).exists() == kill.called
