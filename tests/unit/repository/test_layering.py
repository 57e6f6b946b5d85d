"""Checks the imports in the source against the layer diagram in CONTRIBUTING.md.

``LAYERS`` numbers the layers from the top, so a lower layer has a higher number.
"""

from __future__ import annotations

import re
from collections import defaultdict
from graphlib import CycleError, TopologicalSorter

import pytest
from source import PACKAGE, ROOT
from tooling.layers import (
    DIAGRAM,
    LAYERS,
    MODULES,
    POOLS,
    is_inside,
    own_imports,
    package_of,
)

from pyboinc import process_hooks

PARENTS_OF_ORDERED_FOLDERS = (
    "pyboinc",
    "pyboinc.backends",
    "pyboinc.pools",
    "pyboinc.jobs",
    "pyboinc.lab",
    "pyboinc.server",
    "pyboinc.shipping",
    "pyboinc.utils",
    "pyboinc_simulator",
)
"""Elsewhere, subfolders are only topics of one package, and may import each other."""

ABOVE_THE_CORE = (
    *POOLS,
    "pyboinc.lab",
    "pyboinc.public_names",
    "pyboinc.cli",
    "pyboinc.stored_results",
    "pyboinc.joblib_backend",
    "pyboinc.multiprocessing",
    "pyboinc.concurrent",
    "pyboinc.pytest_plugin",
)
CORE = [
    module
    for module in MODULES
    if module.name.startswith("pyboinc.") and not module.name.startswith(ABOVE_THE_CORE)
]


def test_diagram_lists_the_top_level() -> None:
    assert {package_of(module.name) for module in MODULES} - {"pyboinc"} == LAYERS.keys()


def test_picture_has_the_layers_of_the_diagram() -> None:
    picture = (ROOT / "docs/images/packages.svg").read_text()
    shown = {}
    for band in picture.split('class="layer"')[1:]:
        shown[re.search(">(.*)<", band)[1]] = re.findall('class="code".*>(.*)<', band)
    assert list(shown) == list(DIAGRAM)
    for title, names in DIAGRAM.items():
        folders = {name for name in names if (PACKAGE / name).is_dir()}
        assert folders - {"administration"} <= set(shown[title]) <= set(names)


def test_masters_and_pools_import_no_particular_backend() -> None:
    general = {"pyboinc.backends.finding", "pyboinc.backends.earlier_runs"}
    particular = (
        "pyboinc.backends",
        "pyboinc.server",
        "pyboinc.lab",
        "pyboinc_simulator",
    )
    violations = [
        f"{module.name}, line {line}: {name}"
        for module in MODULES
        if module.name.startswith(("pyboinc.master", "pyboinc.pools", "pyboinc.reuse"))
        for name, line in own_imports(module)
        if name.startswith(particular) and name not in general
    ]
    assert violations == []


def test_pools_compare_no_backends_name() -> None:
    """They ask the backend about its hosts, so that a third party's is treated rightly too."""
    pools = [each for each in MODULES if each.name.startswith(POOLS)]
    comparison = re.compile(r'settings\.backend (==|!=|in|not in) [("]')
    assert [each.name for each in pools if comparison.search(each.path.read_text("utf-8"))] == []


@pytest.mark.parametrize("part", [POOLS, "pyboinc.lab"])
def test_core_imports_neither_the_pools_nor_the_lab(part) -> None:
    importing = [
        module.name
        for module in CORE
        if any(name.startswith(part) for name, _ in own_imports(module))
    ]
    assert importing == []


def test_core_looks_up_no_module_of_the_pools() -> None:
    """A name given to ``sys.modules`` or ``import_module`` would get around the layers."""
    quoted_name = re.compile(r"""["'][\w.{}]*(\bpools\.\w|\.pools\b|(slave|})\.calls\b)""")
    naming = [each.name for each in CORE if quoted_name.search(each.path.read_text("utf-8"))]
    assert naming == ["pyboinc.reuse.keys.object_keys"]  # it only translates them, for stored keys


def test_there_are_no_import_cycles() -> None:
    """Imports inside functions and under TYPE_CHECKING count too."""
    graph = {module.name: {name for name, _ in own_imports(module)} for module in MODULES}
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        pytest.fail("a circle: " + " -> ".join(error.args[1]))


@pytest.mark.parametrize("parent", PARENTS_OF_ORDERED_FOLDERS)
def test_imports_between_folders_go_one_way(parent: str) -> None:
    """The layers alone allow a cycle within a layer."""
    depth = parent.count(".") + 2
    packages = {module.name for module in MODULES if module.path.stem == "__init__"}
    graph = defaultdict(set)
    for module in MODULES:
        for name, _ in own_imports(module):
            importer, imported = (".".join(each.split(".")[:depth]) for each in (module.name, name))
            is_between_folders = importer != imported and {importer, imported} <= packages
            if is_between_folders and importer.startswith(f"{parent}."):
                graph[importer].add(imported)
    assert graph
    TopologicalSorter(graph).prepare()


def test_server_imports_no_backend() -> None:
    """They share a layer."""
    server = [module for module in MODULES if is_inside(module.name, "pyboinc.server")]
    imported = {package_of(name) for module in server for name, _ in own_imports(module)}
    assert "pyboinc.backends" not in imported


def test_only_one_module_adds_an_audit_hook() -> None:
    """The others subscribe to its events."""
    adding = [each.name for each in MODULES if "addaudithook(" in each.path.read_text("utf-8")]
    assert adding == ["pyboinc.process_hooks"]


def test_modules_that_wrap_a_function_are_in_the_list_of_patches() -> None:
    listed = re.findall(r"(\w+)``", process_hooks.__doc__ or "")
    wrapping = {
        module.path.stem
        for module in MODULES
        if module.name.startswith("pyboinc.")
        and re.search(r"process_hooks(\.| import .*)(wrap|replace)", module.path.read_text("utf-8"))
    }
    assert wrapping and wrapping <= {*listed}
