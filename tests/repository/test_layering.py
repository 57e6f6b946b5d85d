"""Checks the imports in the source against the layer diagram in CONTRIBUTING.md.

``LAYERS`` numbers the layers from the top, so a lower layer has a higher number.  An import's
``when_used`` is true if it is inside a function.
"""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest
from layers import DIAGRAM, LAYERS, MODULES, SLAVE_HALF, package_of
from masters import Workdir
from source import PACKAGE, ROOT, Import, Module

from pyboinc import process_hooks

THIRD_PARTY = {
    "pyboinc.cli": {"click", "rich"},
    "pyboinc.master": {"rich"},
    "pyboinc.codec": {"numpy", "pandas"},
    "pyboinc.slave.calls": {"numpy"},
    "pyboinc.worker": {"numpy"},
    "pyboinc.executor.local": {"threadpoolctl"},
    "pyboinc_simulator.probes": {"threadpoolctl"},
    "pyboinc.server.scheduler": {"cryptography", "msgspec"},
    "pyboinc.server.web": {"aiohttp", "msgspec"},
    "pyboinc.lab": {"aiohttp", "msgspec", "packaging", "rattler", "resolvelib"},
    "pyboinc.backends.lab": {"packaging"},
    "pyboinc.backends.boinc": {"pymysql"},
    "pyboinc.shipping.archive": {"cryptography"},
    "pyboinc.shipping.analysis": {"cryptography"},
    "pyboinc.shipping.app_versions": {"packaging", "tzdata"},
    "pyboinc_simulator.volunteers": {"numpy"},
    "pyboinc_simulator.world": {"numpy", "simpy"},
    "pyboinc_simulator.plan": {"numpy"},
    "pyboinc_simulator.answers": {"h5py", "numpy"},
    "pyboinc_simulator.campaign": {"numpy"},
    "pyboinc_simulator.checks": {"numpy"},
    "pyboinc.pytest_plugin": {"pytest"},
    "pyboinc.joblib_backend": {"joblib"},
}
"""The third-party libraries that each package may import."""

LAZY_IMPORTERS = {
    "pyboinc.codec",
    "pyboinc.worker",
    "pyboinc.backends.boinc",
    "pyboinc.shipping.archive",
    "pyboinc.shipping.analysis",
    "pyboinc.shipping.app_versions",
}
"""The packages that may import third-party libraries only inside functions."""

OWN_PACKAGES = ("pyboinc", "pyboinc_simulator")

PARENTS_OF_ORDERED_FOLDERS = (
    "pyboinc",
    "pyboinc.backends",
    "pyboinc.executor",
    "pyboinc.jobs",
    "pyboinc.server",
    "pyboinc.shipping",
    "pyboinc.utils",
    "pyboinc_simulator",
)
"""Elsewhere, subfolders are only topics of one package, and may import each other."""

POOLS = ("pyboinc.executor", "pyboinc.slave.calls")
ABOVE_THE_CORE = (
    *POOLS,
    "pyboinc.public_names",
    "pyboinc.moved_modules",
    "pyboinc.cli",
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


def own_imports(module: Module) -> Iterator[tuple[str, int]]:
    """Yield the name and line of each PyBOINC import in *module*, except ``pyboinc`` itself."""
    for imported in module.all_imports:
        if imported.name.split(".")[0] in OWN_PACKAGES and imported.name != "pyboinc":
            yield imported.name, imported.line


def is_inside(name: str, package: str) -> bool:
    return f"{name}.".startswith(f"{package}.")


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
        assert folders <= set(shown[title]) <= set(names)


@pytest.mark.slow
def test_no_package_imports_from_a_higher_layer() -> None:
    violations = [
        f"{module.name}, line {line}: {name}"
        for module in MODULES
        if module.name != "pyboinc"  # it re-exports names from all layers, on first use
        for name, line in own_imports(module)
        if LAYERS[package_of(name)] < LAYERS[package_of(module.name)]
    ]
    assert violations == []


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
        if module.name.startswith(("pyboinc.master", "pyboinc.executor", "pyboinc.reuse"))
        for name, line in own_imports(module)
        if name.startswith(particular) and name not in general
    ]
    assert violations == []


def test_pools_compare_no_backends_name() -> None:
    """They ask the backend about its hosts, so that a third party's is treated rightly too."""
    pools = [each for each in MODULES if each.name.startswith(POOLS)]
    assert [each.name for each in pools if "settings.backend" in each.path.read_text("utf-8")] == []


def test_core_does_not_import_the_pools() -> None:
    importing = [
        module.name
        for module in CORE
        if any(name.startswith(POOLS) for name, _ in own_imports(module))
    ]
    assert importing == []


def test_core_looks_up_no_module_of_the_pools() -> None:
    """A name given to ``sys.modules`` or ``import_module`` would get around the layers."""
    quoted_name = re.compile(r"""["'][\w.{}]*(\bexecutor\.|\.executor\b|(slave|})\.calls\b)""")
    assert [each.name for each in CORE if quoted_name.search(each.path.read_text("utf-8"))] == []


@pytest.mark.slow
def test_master_imports_no_module_of_the_pools(tmp_path: Path) -> None:
    master = Workdir(tmp_path, calls=1) / "app_master.py"
    master.write_text(master.read_text() + "\nimport sys\nprint(*sys.modules)\n")
    # Not Workdir.run, which forks a process that has imported everything.
    printed = subprocess.check_output([sys.executable, master], cwd=tmp_path, text=True).split()
    assert "pyboinc.master.master" in printed
    assert [name for name in printed if name.startswith(POOLS)] == []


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


def test_slave_side_imports_only_standard_library() -> None:
    violations = []
    for module, imported in imports_of(SLAVE_HALF):
        top = imported.name.split(".")[0]
        is_sent = top == "pyboinc" and package_of(imported.name) in SLAVE_HALF
        is_lazy_data_library = imported.when_used and top in ("numpy", "pandas")
        if not (top in sys.stdlib_module_names or is_sent or is_lazy_data_library):
            violations.append(f"{module.name}, line {imported.line}: {imported.name}")
    assert violations == []


def test_third_party_imports_are_restricted_and_lazy() -> None:
    violations = []
    for module, imported in imports_of({package_of(module.name) for module in MODULES}):
        owners = [package for package in THIRD_PARTY if is_inside(module.name, package)]
        package = max(owners, key=len, default="")
        top = imported.name.split(".")[0]
        is_standard = top in sys.stdlib_module_names or top == "annotationlib"  # of Python 3.14
        if top in OWN_PACKAGES or is_standard:
            continue
        if top not in THIRD_PARTY.get(package, set()):
            violations.append(f"{module.name}, line {imported.line}: {imported.name}")
        elif package in LAZY_IMPORTERS and not imported.when_used:
            violations.append(f"{module.name}, line {imported.line}: {imported.name} at start")
    assert violations == []


def test_only_the_job_directory_spells_its_paths() -> None:
    """A path such as ``.pyboinc/spool`` comes from ``JobPaths``; messages may still name one."""
    is_path = re.compile(r"(\S*/)?\.pyboinc(/\S*)?").fullmatch
    # `disk` is in a lower layer than `JobPaths`, and so can't import it.
    allowed = {"pyboinc.jobs.state_names", "pyboinc.utils.filesystem.disk"}
    violations = [
        f"{module.name}, line {node.lineno}"
        for module in MODULES
        if module.name not in allowed
        for node in ast.walk(module.tree)
        if isinstance(node, ast.Constant) and is_path(str(node.value))
    ]
    assert violations == []


def test_no_class_name_is_used_twice() -> None:
    names = Counter(
        node.name.lstrip("_")
        for module in MODULES
        for node in module.tree.body
        if isinstance(node, ast.ClassDef)
    )
    # A pool raises a subclass of the public JobsFailed, and tracebacks must show the same name.
    assert [name for name, count in names.items() if count > 1] == ["JobsFailed"]


def imports_of(packages: Collection[str]) -> Iterator[tuple[Module, Import]]:
    """Everything that is imported in these *packages*."""
    for module in MODULES:
        if package_of(module.name) in packages:
            for imported in module.imports:
                yield module, imported


def test_only_the_system_package_names_a_system() -> None:
    """Other packages ask it for a capability; comments and docstrings count too."""
    pattern = re.compile(
        r"/proc\b|sys\.platform|from sys import .*platform|system(\.| import .*)LINUX"
    )
    violations = [
        f"{path.relative_to(ROOT)}, line {number}"
        for folder in ("pyboinc", "simulator")
        for path in sorted((ROOT / folder).rglob("*.py"))
        if path.parent != ROOT / "pyboinc/system"
        for number, line in enumerate(path.read_text().splitlines(), 1)
        if pattern.search(line)
    ]
    assert violations == []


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
