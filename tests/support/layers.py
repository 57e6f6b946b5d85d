"""The layers of the packages, read from the diagram in CONTRIBUTING.md."""

from __future__ import annotations

from source import ROOT, modules

BEGINS, ENDS = "<!-- the layout begins -->\n```text\n", "```\n<!-- the layout ends -->\n"


def layers() -> dict[str, int]:
    """The layer of each package in the diagram, from the top; empty lines separate the layers."""
    diagram = (ROOT / "CONTRIBUTING.md").read_text().partition(BEGINS)[2].partition(ENDS)[0]
    return {
        line.split()[0].replace("/", "."): number
        for number, layer in enumerate(diagram.split("\n\n"))
        for line in layer.splitlines()
    }


LAYERS = layers()

SLAVE_HALF = {
    "pyboinc",
    "pyboinc.public_names",
    "pyboinc.slave_detection",
    "pyboinc.slave",
    "pyboinc.slave.calls",
    "pyboinc.codec",
    "pyboinc.errors",
    "pyboinc.file_events",
    "pyboinc.process_hooks",
    "pyboinc.concurrent",
    "pyboinc.multiprocessing",
    "pyboinc.system",
}
"""The packages that are sent to volunteers."""

SHIMS = {"pyboinc.__main__", "pyboinc.administration", "pyboinc.slave_volunteer"}
"""Small modules that only forward an externally used name to its implementation."""

MODULES = [candidate for candidate in modules() if not candidate.name.startswith(tuple(SHIMS))]


def package_of(name: str) -> str:
    """The package of the diagram that a module is in: the longest prefix of its name."""
    parts = name.split(".")
    names = (".".join(parts[:end]) for end in range(len(parts), 1, -1))
    return next((candidate for candidate in names if candidate in LAYERS), parts[0])
