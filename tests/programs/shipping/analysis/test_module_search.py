"""Tests how modules are found if the job directory is a package, or has a ``src`` layout.

A master in a package is started as ``python -m campaign.app_master``.  In the program templates
below, ``{0}`` stands for the prefix of the imports, such as "." or "campaign.".
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from pathlib import Path

import pytest
from runs.cli_apps import python

from pyboinc.errors import ConfigurationError
from pyboinc.shipping.analysis.module_search import user_directories_on_sys_path
from pyboinc.shipping.analysis.program_modules import ProgramModules, package_name_of
from pyboinc.utils.introspection import user_code

TYPES = """
from typing import NamedTuple
from {0}units import SQUARE
class Input(NamedTuple):
    number: int
class Output(NamedTuple):
    square: int
def validate(output):
    return isinstance(output, Output)
"""

SLAVE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output
from {0}app_types import Output
from {0}models.power import power
pyboinc_return_output(Output(power(pyboinc_get_input().number)))
"""

MASTER = """
from pyboinc import pyboinc_call, pyboinc_master
from {0}app_types import Input, Output
squares = []
def make_calls():
    for number in range(3):
        pyboinc_call("app_slave.py", Input(number))
def handle_result(output):
    assert isinstance(output, Output)
    squares.append(output.square)
pyboinc_master(make_calls, handle_result)
print("The answer is", sum(squares))
"""

POWER = "from {0}units import SQUARE\ndef power(number):\n    return number ** SQUARE\n"


def write_package(workdir: Path, package: str, prefix: str) -> Path:
    """Write the example program as *package* below *workdir*, and return its directory.

    The program's modules import each other with *prefix* in front of their names.
    """
    files = {
        "__init__.py": "",
        "app_types.py": TYPES.format(prefix),
        "app_slave.py": SLAVE.format(prefix),
        "app_master.py": MASTER.format(prefix),
        "units.py": "SQUARE = 2\n",
        "models/__init__.py": "",
        "models/power.py": POWER.format("." + prefix if prefix == "." else prefix),
    }
    directory = workdir.joinpath(*package.split("."))
    for parent in directory.parents:
        if parent.is_relative_to(workdir) and parent != workdir:
            write_files(parent, {"__init__.py": ""})
    write_files(directory, files)
    return directory


def write_files(directory: Path, files: Mapping[str, str]) -> None:
    """Write *files*, by relative path, in *directory*."""
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def run_module(workdir: Path, *command: str) -> str:
    """Run ``python -m COMMAND`` in *workdir*, and return stdout; it must succeed without stderr."""
    ran = python("-m", *command, cwd=workdir)
    assert (ran.returncode, ran.stderr) == (0, "")
    return ran.stdout


@pytest.mark.parametrize(
    ("package", "prefix", "isolation"),
    [
        ("lab.campaign", ".", "spawn"),
        ("lab", "lab.", "fork"),
    ],
)
def test_a_master_may_be_a_module_of_a_package(
    tmp_path: Path, package: str, prefix: str, isolation: str
) -> None:
    write_package(tmp_path, package, prefix)

    flags = ["--quiet", "--max-errors", "1", "--isolation", isolation]
    assert run_module(tmp_path, f"{package}.app_master", *flags) == "The answer is 5\n"


def test_commands_support_master_in_package(tmp_path: Path) -> None:
    """``run``, ``replay`` and ``simulate`` get a file or a directory, rather than a module name."""
    directory = write_package(tmp_path, "campaign", ".")

    ran = run_module(directory, "pyboinc", "run", "--quiet", "--max-errors", "1", "app_master.py")
    replayed = python("-m", "pyboinc", "replay", "2", cwd=directory)
    assert ran == "The answer is 5\n"
    assert (replayed.returncode, replayed.stdout) == (0, "Output(4)\n")
    flags = ("--select=faults,portability", "--master-crashes=1")
    simulated = run_module(directory, "pyboinc", "simulate", *flags, "app_master.py")
    assert "the same answer as without" in simulated


# For each way of putting src/ on sys.path, the code that master and slave start with.
SYS_PATH_SETUPS = {
    "beside the program": "import sys\nfrom pathlib import Path\n"
    "sys.path.append(str(Path(__file__).parent / 'src'))\n",
    "by PYTHONPATH": "",
}


@pytest.mark.parametrize("way", SYS_PATH_SETUPS)
def test_src_layout_is_supported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, way: str) -> None:
    directory = write_package(tmp_path, "src.lab", "lab.")
    setup_code = SYS_PATH_SETUPS[way]
    for name in ("app_master.py", "app_slave.py"):
        text = directory.joinpath(name).read_text()
        (tmp_path / name).write_text(setup_code + text.replace("lab.models", "lab.sub.models"))
    # Move a package into a directory without __init__.py, which must be searched too.
    (directory / "sub").mkdir()
    (directory / "models").rename(directory / "sub/models")
    if not setup_code:
        monkeypatch.setenv("PYTHONPATH", str(tmp_path / "src"))

    isolation = "fork" if setup_code else "spawn"
    printed = run_module(
        tmp_path, "app_master", "--quiet", "--max-errors", "1", "--isolation", isolation
    )

    assert printed == "The answer is 5\n"


def test_relative_sys_path_entry_is_supported(tmp_path: Path) -> None:
    slave = "import sys\nsys.path.insert(0, 'src')\nimport model\n"
    write_files(tmp_path, {"app_slave.py": slave, "src/model.py": ""})

    assert list(ProgramModules(tmp_path, "app_slave.py").local) == ["model"]


def test_slave_in_subdirectory_finds_namespace_packages(tmp_path: Path) -> None:
    """The names of the directories and modules also contain spaces and non-ASCII letters."""
    files = {
        "app_types.py": TYPES.replace("{0}units", "größen.units"),
        "app_master.py": MASTER.format("").replace("app_slave.py", "die slaves/mein slave.py"),
        "die slaves/mein slave.py": SLAVE.format("").replace("models.power", "größen.potenz"),
        "größen/units.py": "SQUARE = 2\n",
        "größen/potenz.py": POWER.format("."),
    }
    write_files(tmp_path, files)

    assert run_module(tmp_path, "app_master", "--quiet", "--max-errors", "1") == "The answer is 5\n"


def test_python_installations_in_job_directory_are_not_searched(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    subdirectories = ["src", "env/lib/site-packages", ".hidden", "python/lib"]
    for name in subdirectories:
        (tmp_path / name).mkdir(parents=True)
    monkeypatch.setattr(sys, "base_prefix", str(tmp_path / "python"))
    # Bypass the function's cache, so that it sees the changed prefix.
    monkeypatch.setattr(user_code, "_python_directories", user_code._python_directories.__wrapped__)
    monkeypatch.setattr(
        sys, "path", ["", str(tmp_path), *(str(tmp_path / name) for name in subdirectories)]
    )

    assert user_directories_on_sys_path(tmp_path) == [tmp_path / "src"]


def test_unsent_package_module_is_reported(tmp_path: Path) -> None:
    directory = write_package(tmp_path, "lab.campaign", ".")
    write_files(tmp_path / "lab", {"tables.py": ""})
    (directory / "app_slave.py").write_text("from ..tables import x\n")

    with pytest.raises(ConfigurationError) as refused:
        ProgramModules(directory, "app_slave.py")

    assert "app_slave.py imports lab.tables, which is outside the job directory" in str(
        refused.value
    )
    assert f"move the master into {tmp_path / 'lab'}" in str(refused.value)


def test_star_import_from_job_directory_adds_only_the_names_in_dunder_all(tmp_path: Path) -> None:
    files = {"__init__.py": "__all__ = ['model']", "model.py": "", "other.py": ""}
    write_files(tmp_path / "campaign", {**files, "app_slave.py": "from campaign import *"})

    assert list(ProgramModules(tmp_path / "campaign", "app_slave.py").local) == ["model"]


def test_plain_directory_is_not_treated_as_package(tmp_path: Path) -> None:
    """A job directory counts as a package only if its master imports from it by its name.

    In the directory "click", ``import click`` means the installed package.  In the directory "job",
    the master imports ``jobx``, whose name merely begins like the directory's.
    """
    for name in ("click", "job"):
        write_files(
            tmp_path / name, {"app_types.py": "", "app_master.py": f"import click, {name}x"}
        )
        assert package_name_of(tmp_path / name, "app_master.py") == ""
