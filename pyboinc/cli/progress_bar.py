"""The progress bar of ``pyboinc simulate``."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

SHOWN_AFTER_SECONDS = 1.0
"""The bar stays hidden this long, so that quick simulations don't show one."""


@contextmanager
def progress_bar(total: float) -> Iterator[Callable[[float, str, str], None]]:
    """Show a progress bar for *total* units of work, if stderr is a terminal.

    Yields a function ``show(done, left, right)`` that updates the bar and the text on either side.
    """
    if not sys.stderr.isatty():
        yield lambda done, left, right: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

    columns = (
        TextColumn("{task.fields[left]}"),
        BarColumn(),
        TextColumn("{task.percentage:>3.0f} %  {task.fields[right]}"),
        TimeRemainingColumn(),
    )
    console = Console(stderr=True)
    start_time = time.monotonic()
    # auto_refresh would start a thread, which would not survive the simulator's forks.
    with Progress(*columns, console=console, transient=True, auto_refresh=False) as progress:
        bar = progress.add_task("", total=total, visible=False, left="", right="")

        def show(done: float, left: str, right: str) -> None:
            visible = time.monotonic() - start_time > SHOWN_AFTER_SECONDS
            progress.update(
                bar, completed=done, visible=visible, left=left, right=right, refresh=True
            )

        yield show
