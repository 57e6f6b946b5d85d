"""Tests that a local run loads no code for hosts, labs or BOINC, and that late imports are safe."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from runs.masters import TIMEOUT, Workdir

FOR_OTHER_COMPUTERS = (
    "pyboinc.backends.boinc",
    "pyboinc.backends.served",
    "pyboinc.pools.dispatch.host_",
    "pyboinc.pools.in_place.",
    "pyboinc.pools.remote.",
    "pyboinc.lab",
    "pyboinc.server.scheduler",
    "pyboinc.server.web",
    "pyboinc.shipping.app_versions",
    "pyboinc.slave.archive",
    "pyboinc.slave.boinc_api",
    "aiohttp",
    "cryptography",
    "http",
    "msgspec",
    "ssl",
)
"""Prefixes of module names."""

IN_EVERY_POOL = {
    # They watch the script from its start, before it is known where its jobs will run.
    "pyboinc.pools.in_place.saved_sources",
    "pyboinc.pools.in_place.temporary_paths",
    # Every pool asks them at its end whether there is anything to report.
    "pyboinc.pools.remote.refusals",
    "pyboinc.pools.remote.results",
    "pyboinc.pools.remote.results.placement_summary",
}

PRINT_MODULES_AT_EXIT = "import atexit, sys\natexit.register(lambda: print(*sys.modules))\n"

POOL = """
from pyboinc import {pool}

def square(number):
    return number**2

if __name__ == "__main__":
    with {pool}() as pool:
        assert list(pool.map(square, range(4))) == [0, 1, 4, 9]
"""


def output_of(script: Path) -> list[str]:
    """Run *script* in a new interpreter: other helpers fork one that has imported everything."""
    environment = os.environ | {"PYBOINC_BACKEND": "local"}
    command = [sys.executable, script]
    return subprocess.check_output(
        command, cwd=script.parent, env=environment, text=True, timeout=TIMEOUT
    ).split()


def unneeded_modules(script: Path) -> set[str]:
    modules = output_of(script)
    assert "pyboinc.backends.local" in modules
    return {name for name in modules if name.startswith(FOR_OTHER_COMPUTERS)}


def test_local_master_loads_no_code_for_other_computers(tmp_path: Path) -> None:
    master = Workdir(tmp_path, calls=1) / "app_master.py"
    master.write_text(PRINT_MODULES_AT_EXIT + master.read_text())

    assert unneeded_modules(master) == set()


def test_importing_pyboinc_master_does_not_load_the_engine(tmp_path: Path) -> None:
    script = tmp_path / "script.py"
    script.write_text(PRINT_MODULES_AT_EXIT + "from pyboinc import pyboinc_call, pyboinc_master")

    engine = ("pyboinc.master.batch", "pyboinc.master.calls", "pyboinc.backends", "pyboinc.server")
    assert [name for name in output_of(script) if name.startswith(engine)] == []


@pytest.mark.parametrize("pool", ["ProcessPoolExecutor", "Executor"])
def test_local_pool_loads_no_code_for_other_computers(tmp_path: Path, pool: str) -> None:
    script = tmp_path / "script.py"
    script.write_text(PRINT_MODULES_AT_EXIT + POOL.format(pool=pool))

    assert unneeded_modules(script) <= IN_EVERY_POOL
    assert unneeded_modules(script) <= IN_EVERY_POOL  # this run reuses the results


def test_late_import_ignores_directories_that_the_program_has_added(tmp_path: Path) -> None:
    (tmp_path / "lib").mkdir()
    for name in ("csv", "turtle"):
        (tmp_path / f"lib/{name}.py").write_text(f"print('own_{name}')")
    script = tmp_path / "script.py"
    script.write_text("""
import sys
from pyboinc import ProcessPoolExecutor
from pyboinc.shipping.analysis.stdlib_shadowing import unshadowed_imports

assert "csv" not in sys.modules
sys.path.insert(0, "lib")
with unshadowed_imports():
    import pyboinc.pools.dispatch.host_route
assert "csv" in sys.modules
import turtle
""")

    assert output_of(script) == ["own_turtle"]


def test_key_does_not_depend_on_the_code_for_hosts_being_loaded(tmp_path: Path) -> None:
    script = tmp_path / "script.py"
    script.write_text("""
from pyboinc import ProcessPoolExecutor
from pyboinc.reuse.keys.object_keys import key_of

def settings():
    import csv, ssl
    return csv.QUOTE_ALL, ssl.HAS_SNI

print(key_of(settings).hex())
import pyboinc.pools.dispatch.host_route
print(key_of(settings).hex())
""")

    local, for_hosts = output_of(script)
    assert local == for_hosts
