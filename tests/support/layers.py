"""The layers of the packages, read from the diagram in CONTRIBUTING.md."""

from __future__ import annotations

from source import ROOT, modules

BEGINS, ENDS = "<!-- the layout begins -->\n```text\n", "```\n<!-- the layout ends -->\n"


def floors() -> dict[str, int]:
    """The floor of each room of the picture, from the top; an empty line is between two floors."""
    picture = (ROOT / "CONTRIBUTING.md").read_text().partition(BEGINS)[2].partition(ENDS)[0]
    return {
        line.split()[0].replace("/", "."): number
        for number, floor in enumerate(picture.split("\n\n"))
        for line in floor.splitlines()
    }


FLOORS = floors()

SLAVE_HALF = {
    "pyboinc",
    "pyboinc.public_names",
    "pyboinc.slave_detection",
    "pyboinc.slave",
    "pyboinc.codec",
    "pyboinc.errors",
}
"""The rooms that travel to volunteers."""

SHIMS = {"pyboinc.__main__", "pyboinc.administration", "pyboinc.slave_volunteer"}
"""Names that others call, each a few lines that lead to where the thing is."""

MODULES = [one for one in modules() if not one.name.startswith(tuple(SHIMS))]


def room_of(name: str) -> str:
    """The room that a module is in: the longest that its name begins with."""
    parts = name.split(".")
    names = (".".join(parts[:end]) for end in range(len(parts), 1, -1))
    return next((one for one in names if one in FLOORS), parts[0])
