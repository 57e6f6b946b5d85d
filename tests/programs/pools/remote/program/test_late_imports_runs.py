"""Runs pools whose later calls need modules and libraries that the first ones do not.

The quick tests are in ``test_late_imports.py``.
"""

from __future__ import annotations

import shutil
from pathlib import Path

from disks.file_trees import write_tree
from msgspec import _core as extension
from pools.served_pools import run, stderr_messages
from runs.masters import Workdir

SCRIPT = """
import labtools
from pyboinc import ProcessPoolExecutor
from pyboinc.shipping.analysis import job_files
from pyboinc.pools.remote import archive_builder

def score(x):
    return labtools.score(x)

if __name__ == "__main__":
    from dataclasses import replace
    from pyboinc.jobs.backend_api import hosts
    from pyboinc.backends import local
    local.LocalBackend.describe_hosts = lambda self: replace(hosts.LAB, are_private=True)
    archive_builder._MAX_SAMPLE_SIZE = 0  # as if calls were slow, so that only the first is tried
    job_files.MAX_ARCHIVE_BYTES = 2_000_000
    with ProcessPoolExecutor() as pool:
        print(*pool.map(score, range(3)))
"""
PACKAGE = """
def score(x):
    if x == 1:
        from . import late
        return late.VALUE
    if x == 2:
        import ctypes, os
        return bool(ctypes.CDLL(os.path.join(os.path.dirname(__file__), "libsolver.so")))
    return 0
"""


def run_pool(tmp_path: Path, files: dict[str, str]) -> tuple[str, str]:
    """Run the script with a package of these *files*; return its output and its messages."""
    write_tree(tmp_path / "src/labtools", files)
    workdir = Workdir(tmp_path / "run", {"fit.py": SCRIPT})

    ran = run(workdir, "fit.py", PYTHONPATH=str(tmp_path / "src"))
    return ran.stdout, "\n".join(stderr_messages(ran))


def test_later_call_imports_a_module_that_reads_its_data(tmp_path: Path) -> None:
    late = "import pathlib, tzdata\nVALUE = pathlib.Path(__file__).with_name('a.txt').read_text()"
    package = PACKAGE.replace("x == 2", "x == 3")
    files = {"__init__.py": package, "late.py": late, "a.txt": "7", ".env": ""}
    output, messages = run_pool(tmp_path, files)
    assert output == "0 7 0\n"
    assert "they need     tzdata" in messages
    assert "not sent: labtools/.env" in messages


def test_library_that_the_first_call_loads_is_sent_to_hosts_that_can_run_it(tmp_path: Path) -> None:
    (tmp_path / "src/labtools").mkdir(parents=True)
    shutil.copy(extension.__file__, tmp_path / "src/labtools/libsolver.so")
    package = PACKAGE.replace("x == 1", "x == 3").replace("x == 2", "x == 0")
    output, messages = run_pool(tmp_path, {"__init__.py": package})
    assert output == "True 0 0\n"
    assert "they need     labtools" in messages


def test_unused_files_do_not_make_an_archive_too_large(tmp_path: Path) -> None:
    files = {"__init__.py": "def score(x): return x", "unused.txt": "0 " * 1_000_000}
    output, messages = run_pool(tmp_path, files)
    assert output == "0 1 2\n"
    assert "are so large that only the modules" in messages


PASSES_FUNCTIONS = """
import click, msgspec, simpy, tzdata
from importlib import import_module
from pyboinc import Pool

def load():
    return simpy.__name__

def load_lazily():
    import tqdm
    return tqdm.__name__

class Loader:
    def __call__(self):
        return tzdata.__name__

class Model:
    def load(self):
        return self.name()
    def name(self):
        return msgspec.__name__
    def show(self):
        click.echo(self.name())

def train(loader):
    return import_module(loader()).__name__

if __name__ == "__main__":
    with Pool() as pool:
        click.echo(pool.map(train, [load, load_lazily, Loader(), Model().load]))
"""


def test_packages_of_functions_among_the_arguments_are_needed(tmp_path: Path) -> None:
    ran = run(Workdir(tmp_path, {"fit.py": PASSES_FUNCTIONS}), "fit.py")
    assert "  they need     msgspec, simpy, tqdm, tzdata" in stderr_messages(ran)
    assert "import_module" not in ran.stderr, "a host wraps it, but the program has not replaced it"
