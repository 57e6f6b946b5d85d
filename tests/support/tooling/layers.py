"""The layers of the packages, read from the diagram in CONTRIBUTING.md."""

from __future__ import annotations

from collections.abc import Iterator

from source import ROOT, Module, modules

BEGINS, ENDS = "<!-- the layout begins -->\n```text\n", "```\n<!-- the layout ends -->\n"


def read_diagram() -> dict[str, list[str]]:
    """Return the names in each layer by its title, from the top."""
    diagram = (ROOT / "CONTRIBUTING.md").read_text().partition(BEGINS)[2].partition(ENDS)[0]
    layers = (layer.splitlines() for layer in diagram.split("\n\n"))
    return {title: [line.split()[0] for line in lines] for title, *lines in layers}


DIAGRAM = read_diagram()

LAYERS = {
    name if name == "pyboinc_simulator" else f"pyboinc.{name}": number
    for number, names in enumerate(DIAGRAM.values())
    for name in names
}

SLAVE_HALF = {
    "pyboinc",
    "pyboinc.public_names",
    "pyboinc.concurrent",
    "pyboinc.multiprocessing",
    *(f"pyboinc.{name}" for name in DIAGRAM["Sent to hosts"]),
}
"""The packages that are sent to volunteers."""

MODULES = [module for module in modules() if module.name != "pyboinc.__main__"]


def package_of(name: str) -> str:
    """Return the entry of the diagram that the module *name* is in."""
    parts = name.split(".")
    return ".".join(parts[:2]) if parts[0] == "pyboinc" else parts[0]


OWN_PACKAGES = ("pyboinc", "pyboinc_simulator")
POOLS = ("pyboinc.pools", "pyboinc.slave.calls")


def own_imports(module: Module) -> Iterator[tuple[str, int]]:
    """Yield the name and line of each PyBOINC import in *module*, except ``pyboinc`` itself."""
    for imported in module.all_imports:
        if imported.name.split(".")[0] in OWN_PACKAGES and imported.name != "pyboinc":
            yield imported.name, imported.line


def is_inside(name: str, package: str) -> bool:
    return f"{name}.".startswith(f"{package}.")
