"""Tells the user which of their directories have received files that no output pattern covers.

Such files are accepted from private hosts, but neither the user nor a trial has predicted them.
"""

from __future__ import annotations

import os

from pyboinc.utils.messages.formatting import pluralize, printable_line, shorten_list


class PlacementSummary:
    """Collects the names of the returned files that no pattern has covered."""

    def __init__(self) -> None:
        self._names: set[str] = set()

    def add(self, name: str) -> None:
        self._names.add(name)

    def take_line(self) -> str | None:
        """Describe the files added since the last call; return None if there are none."""
        if not self._names:
            return None
        directories = shorten_list(sorted(set(map(_first_directory, self._names))))
        line = (
            f"{pluralize(len(self._names), 'file')} came back without a pattern, in {directories}"
        )
        self._names.clear()
        return printable_line(line)


def _first_directory(name: str) -> str:
    """Return the first directory of *name* that is not ``..``.

    >>> [_first_directory(name) for name in ("a.csv", "runs/1/a.csv", "../results/1/a.csv")]
    ['./', 'runs/', '../results/']
    """
    directory = ""
    for part in name.split("/")[:-1]:
        directory += f"{part}/"
        if part != os.pardir:
            break
    return directory or "./"
