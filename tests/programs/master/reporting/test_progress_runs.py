"""Tests the progress display of real masters on a terminal.

The quick tests are in ``test_progress.py``.
"""

from __future__ import annotations

import os
import pty
import re
import select
import subprocess
import sys

PROGRAM = """
import sys, time
from pathlib import Path
from pyboinc import config
from pyboinc.backends import Counts
from pyboinc.master.reporting import progress
progress.SECONDS_BEFORE_DRAWING = 0.2
display = progress.Display(config.load(Path("/nonexistent")))
handled = 0
while handled < 120:
    handled += 1
    display.show(Counts(total=1000, done=handled, queued=1000 - handled), handled)
    if handled % 50 == 0:
        print("result", handled, flush=True)
    time.sleep(0.004)
print("a last line without its end", end="")
display.close()
print()
print("rich" in sys.modules, flush=True)
"""
"""Prints lines while it shows progress.  Its last line says whether the live bar was loaded."""


def run_on_terminal(stdout: int | None, **environ: str) -> tuple[str, str]:
    """Run PROGRAM with stderr (and stdout, if None) on a pseudo-terminal; return both texts."""
    terminal, child_end = pty.openpty()
    run = subprocess.Popen(
        [sys.executable, "-c", PROGRAM],
        stdin=subprocess.DEVNULL,
        stdout=child_end if stdout is None else stdout,
        stderr=child_end,
        env={**os.environ, "TERM": "xterm", "COLUMNS": "80", "CI": "", **environ},
        text=True,
    )
    os.close(child_end)
    screen = b""
    while select.select([terminal], [], [], 30)[0]:
        try:
            data = os.read(terminal, 65536)
        except OSError:  # on Linux, the child has closed its end
            break
        if not data:
            break
        screen += data
    os.close(terminal)
    stdout_text = run.communicate()[0]
    assert run.returncode == 0
    return screen.decode(), stdout_text or ""


def test_live_display_keeps_master_output_intact() -> None:
    screen, _ = run_on_terminal(None)
    assert "\x1b[2K" in screen
    plain = re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]|\r", "", screen)
    assert "result 50\n" in plain
    assert "result 100\n" in plain
    assert "a last line without its end\n" in plain
    assert plain.rstrip().endswith("True")
    # "?25l" hides the cursor, and "?25h" shows it.  It must be shown again at once, and at the end.
    hidden = screen.rfind("\x1b[?25l")
    visible = screen.rfind("\x1b[?25h")
    assert hidden < visible
    first_hidden = screen.find("\x1b[?25l")
    assert screen[first_hidden : first_hidden + 40].count("\x1b[?25h") == 1


def test_display_does_not_write_to_redirected_stdout() -> None:
    screen, stdout_text = run_on_terminal(subprocess.PIPE)
    assert "handled" in screen
    lines = stdout_text.splitlines()
    assert lines[-1] == "True"
    assert lines[-2] == "a last line without its end"
    assert all(re.fullmatch(r"result \d+", line) for line in lines[:-2])
    assert "result" not in screen


def test_in_ci_a_terminal_gets_plain_text() -> None:
    screen, _ = run_on_terminal(None, CI="true")
    assert "\x1b" not in screen
    assert screen.rstrip().endswith("False")
