"""Tests user modules that have side effects on import, and slaves that import their master."""

from __future__ import annotations

from pathlib import Path
from types import ModuleType

import pytest
from runs.masters import MASTER, Run, Workdir

from pyboinc.slave.program import SlaveProgram

SLAVE = """
from helper import work
from pyboinc import pyboinc_return_output
from {home} import Output
pyboinc_return_output(Output(work.number ** 2))
"""

HELPER = """
from dataclasses import dataclass
import os
from pyboinc import pyboinc_get_input

{above}
@dataclass
class Output:
    value: int
{below}
work = pyboinc_get_input()
"""

SIDE_EFFECTS_OUTSIDE_SLAVE = """
if not os.path.exists('../in'):
    open(__file__ + '.written', 'w').close()
    raise KeyboardInterrupt
"""
"""Code that leaves a file and raises if it is imported anywhere but in a slave.

It recognises a slave by ``../in``, the input file in the slot.
"""


def run(directory: Path, **files: str) -> Run:
    """Run a program that computes 0 + 1 + 4; *files* gives the source of its modules, by name."""
    workdir = Workdir(directory, {f"{name}.py": text for name, text in files.items()}, calls=3)
    return workdir.run("--quiet", "--max-errors", "1")


def test_master_does_not_import_slave_modules_to_inspect_them(tmp_path: Path) -> None:
    helper = HELPER.format(above="", below=SIDE_EFFECTS_OUTSIDE_SLAVE)

    result = run(tmp_path, app_slave=SLAVE.format(home="app_types"), helper=helper)

    assert (result.stdout, result.stderr) == ("The answer is 5\n", "")
    assert list(tmp_path.glob("*.written")) == []


def test_class_is_found_in_partially_imported_module(tmp_path: Path) -> None:
    """In the master, the import of the module fails only after it has defined the class."""
    helper = HELPER.format(above="", below="")

    result = run(tmp_path, app_slave=SLAVE.format(home="helper"), helper=helper)

    assert (result.stdout, result.stderr) == ("The answer is 5\n", "")


def test_unimportable_class_is_reported_with_reason(tmp_path: Path) -> None:
    helper = HELPER.format(above="here = open('../in').name", below="")

    result = run(tmp_path, app_slave=SLAVE.format(home="helper"), helper=helper)

    assert result.code == 1
    expected = (
        "class Output is not known here, because helper cannot be imported (FileNotFoundError"
    )
    assert expected in result.stderr
    assert "move the class to app_types.py" in result.stderr


# -- a slave that imports its master

SLAVE_IMPORTING_MASTER = """
from app_master import power
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output
pyboinc_return_output(Output(power(pyboinc_get_input().number)))
"""
POWER = "def power(number):\n    return number ** 2\n"
IN_FUNCTION = MASTER.format(calls=3).replace("pyboinc_master(", "def main():\n    pyboinc_master(")
IN_FUNCTION = IN_FUNCTION.replace("\nprint(", "\n    print(") + "main()\n"
MASTERS = {
    "at its end": POWER + MASTER.format(calls=3) + "max([total / (total > 0)])\n",
    "in a function": POWER + IN_FUNCTION,
    "in a try": POWER
    + MASTER.format(calls=3).replace(
        "pyboinc_master(make_calls, handle_result)",
        "try:\n    pyboinc_master(make_calls, handle_result)\nexcept Exception:\n    exit(3)",
    ),
    "by the package": POWER
    + MASTER.format(calls=3)
    .replace("import pyboinc_call, pyboinc_master", "import *\nimport pyboinc.master.functions")
    .replace("pyboinc_master(make", "pyboinc.master.functions.pyboinc_master(make"),
    "before it defines": MASTER.format(calls=3)
    + "mean = 1 / total\nEXPONENT = 2\n"
    + POWER.replace("** 2", "** EXPONENT"),
    "after its arguments": "import sys\nif 'app_master' not in sys.argv[0]:\n    sys.exit(2)\n"
    + POWER
    + MASTER.format(calls=3),
}
"""Master programs that define ``power``, named by where or how they call ``pyboinc_master``.

When a slave imports such a file, it must skip the statements that fail there.  The divisions by
``total`` are such statements, because ``total`` stays 0 without results.
"""


@pytest.mark.parametrize(
    ("master", "isolation"),
    [
        *((name, "fork") for name in MASTERS),
        ("at its end", "spawn"),
    ],
)
def test_a_slave_may_import_from_the_masters_file(
    tmp_path: Path, master: str, isolation: str
) -> None:
    workdir = Workdir(
        tmp_path, {"app_master.py": MASTERS[master], "app_slave.py": SLAVE_IMPORTING_MASTER}
    )

    result = workdir.run("--quiet", "--max-errors", "1", "--isolation", isolation)

    assert result.stderr == ""
    assert result.stdout.splitlines()[0] == "The answer is 5"
    assert len(list(tmp_path.rglob("run.json"))) == 1


def test_a_statement_that_failed_is_not_run_again(tmp_path: Path) -> None:
    """When a statement of the master's file fails in a slave, the import resumes after it.

    Here the decorator in line 2 fails, after adding to ``runs``.  Python gives the definition the
    line number 3, but it is the same statement, and must not be taken for the next one.
    """
    master = "runs = []\n@print(len(runs.append(1)))\ndef f(): pyboinc_master()\nafter = 1\n"
    (tmp_path / "app_master.py").write_text(master)
    loader = SlaveProgram(str(tmp_path), "app_slave.py").specs["app_master"].loader
    assert loader is not None

    loader.exec_module(module := ModuleType("app_master"))

    assert (module.runs, module.after) == ([1], 1)


def test_failing_master_line_in_slave_is_reported(tmp_path: Path) -> None:
    master = "power = open('powers.txt').read\n" + MASTER.format(calls=3)
    (tmp_path / "powers.txt").touch()

    result = run(tmp_path, app_master=master, app_slave=SLAVE_IMPORTING_MASTER)

    assert result.code == 1
    assert "line 1 of the master app_master failed in a slave" in result.stderr
    assert "FileNotFoundError: [Errno 2] No such file or directory: 'powers.txt'" in result.stderr


@pytest.mark.parametrize(
    ("program", "function_name"),
    [
        ("import pyboinc\npyboinc.pyboinc_call('app_slave.py', 1)", "pyboinc_call"),
        (
            "from pyboinc.master.functions import pyboinc_master\npyboinc_master(list, print)",
            "pyboinc_master",
        ),
    ],
)
def test_slave_calling_master_functions_exits_with_error(
    tmp_path: Path, program: str, function_name: str
) -> None:
    result = run(tmp_path, app_slave=program)

    assert result.code == 1
    assert f"{function_name} is for a master program, and was called in a slave" in result.stderr
    assert len(list(tmp_path.rglob("run.json"))) == 1


def test_a_class_of_the_masters_file_is_refused_in_the_slave(tmp_path: Path) -> None:
    """To decode such an output, the master would have to import its own program again."""
    master = "class Power(int):\n    pass\n" + POWER.replace("number **", "Power(number) **")
    slave = SLAVE_IMPORTING_MASTER.replace("import power", "import Power, power").replace(
        "Output(power(pyboinc_get_input().number))", "Output(Power(1))"
    )

    result = run(tmp_path, app_master=master + MASTER.format(calls=3), app_slave=slave)

    assert result.code == 1
    assert (
        "class Power is defined in the master's program (app_master); move it to" in result.stderr
    )
