"""A progress bar in the output of a notebook cell."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from html import escape
from typing import Any, TextIO

_BAR_WIDTH = 30


def is_notebook() -> bool:
    """Return whether this process is a notebook kernel, as opposed to IPython in a terminal."""
    ipython = sys.modules.get("IPython")
    shell = ipython.get_ipython() if ipython is not None else None
    return getattr(shell, "kernel", None) is not None


class NotebookBar:
    """A bar with a line of numbers, which IPython shows as HTML if it can, otherwise as text."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._handle: Any = None  # IPython's DisplayHandle, set by the first draw

    def draw(self, fraction: float, text: str, details: Iterable[tuple[str, str]] = ()) -> None:
        """Draw the bar, followed by *text* and the *details* without their styles."""
        text = ", ".join([text, *(detail for detail, _style in details)])
        filled = round(min(1.0, fraction) * _BAR_WIDTH)
        data = {
            "text/plain": f"[{'#' * filled}{'.' * (_BAR_WIDTH - filled)}] {text}",
            "text/html": f'<progress max="1" value="{fraction:.4f}"></progress> {escape(text)}',
        }
        if self._handle is None:
            self._handle = sys.modules["IPython"].display.display(data, raw=True, display_id=True)
        else:
            self._handle.update(data, raw=True)

    def write_line(self, line: str) -> None:
        """Write a line into the cell's output."""
        print(line, file=self._stream, flush=True)

    def close(self) -> None:
        """Remove the bar."""
        if self._handle is not None:
            self._handle.update({"text/plain": "", "text/html": ""}, raw=True)
