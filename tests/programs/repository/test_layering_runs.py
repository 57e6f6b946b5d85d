"""Checks the rules on imports and names for which all of the source must be read.

An import's ``when_used`` is true if it is inside a function.

The quick tests are in ``test_layering.py``.
"""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Collection, Iterator
from pathlib import Path

from runs.masters import Workdir
from source import ROOT, Import, Module
from tooling.layers import (
    LAYERS,
    MODULES,
    OWN_PACKAGES,
    POOLS,
    SLAVE_HALF,
    is_inside,
    own_imports,
    package_of,
)

THIRD_PARTY = {
    "pyboinc.cli": {"click", "rich"},
    "pyboinc.master": {"rich"},
    "pyboinc.codec": {"numpy", "pandas"},
    "pyboinc.slave.calls": {"numpy"},
    "pyboinc.worker": {"numpy"},
    "pyboinc.pools.local": {"threadpoolctl"},
    "pyboinc_simulator.probes": {"threadpoolctl"},
    "pyboinc.server.scheduler": {"cryptography", "msgspec"},
    "pyboinc.server.web": {"aiohttp", "msgspec"},
    "pyboinc.lab": {"aiohttp", "msgspec", "packaging", "rattler", "resolvelib"},
    "pyboinc.lab.backend": {"packaging"},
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


def test_no_package_imports_from_a_higher_layer() -> None:
    violations = [
        f"{module.name}, line {line}: {name}"
        for module in MODULES
        if module.name != "pyboinc"  # it re-exports names from all layers, on first use
        for name, line in own_imports(module)
        if LAYERS[package_of(name)] < LAYERS[package_of(module.name)]
    ]
    assert violations == []


def test_master_imports_no_module_of_the_pools(tmp_path: Path) -> None:
    master = Workdir(tmp_path, calls=1) / "app_master.py"
    master.write_text(master.read_text() + "\nimport sys\nprint(*sys.modules)\n")
    # Not Workdir.run, which forks a process that has imported everything.
    printed = subprocess.check_output([sys.executable, master], cwd=tmp_path, text=True).split()
    assert "pyboinc.master.master" in printed
    assert [name for name in printed if name.startswith(POOLS)] == []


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
        is_standard = top in sys.stdlib_module_names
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
