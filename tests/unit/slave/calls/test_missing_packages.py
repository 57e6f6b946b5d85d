"""Tests a script that imports the package ``absent``, which its host lacks."""

from __future__ import annotations

import builtins
import importlib
import pickle
from collections.abc import Callable
from typing import Any

import pytest

from pyboinc.slave.calls import missing_packages
from pyboinc.slave.calls.observers.unsent_packages import Listing, UnsentPackages

ImportScript = Callable[[str], dict[str, Any]]


@pytest.fixture
def import_script(monkeypatch: pytest.MonkeyPatch) -> ImportScript:
    monkeypatch.setattr(builtins, "__import__", builtins.__import__)
    monkeypatch.setattr(importlib, "import_module", importlib.import_module)
    monkeypatch.setattr(missing_packages, "_importer", None)

    def run(source: str) -> dict[str, Any]:
        variables = {"__name__": "__mp_main__"}
        with missing_packages.stand_ins_for(
            ["absent", "pytest"], {"__main__"}, "/job", UnsentPackages(Listing(), ())
        ):
            exec(source, variables)
        return variables

    return run


@pytest.mark.parametrize(
    "source",
    [
        "import absent.plots as plots; plots.style.use('dark'); plots.settings['dpi'] = 300",
        "from absent import *",
        "from absent.nn import Model\nclass Mine(Model): pass",
        "import absent\ndef f(a: absent.Array[float], b: None | absent.Table | str): pass",
        "import importlib; importlib.import_module('absent.plots').use()",
        "__import__('absent').use()",
    ],
)
def test_script_can_be_imported(import_script: ImportScript, source: str) -> None:
    import_script(f"{source}\nimport sys\nassert 'absent' not in sys.modules")


def test_libraries_never_get_a_stand_in(import_script: ImportScript) -> None:
    """scikit-learn, here "learn", uses pandas in every fit if it can import it."""
    in_library = "exec('import absent', {'__name__': 'learn.utils'})"
    with pytest.raises(ModuleNotFoundError):
        import_script(f"import absent\n{in_library}")
    with pytest.raises(ModuleNotFoundError):
        exec(in_library)


@pytest.mark.parametrize("module", ["pytest.absent", "absent_for_the_user_too"])
def test_only_a_whole_package_of_the_program_is_replaced(
    import_script: ImportScript, module: str
) -> None:
    with pytest.raises(ModuleNotFoundError):
        import_script(f"import {module}")


@pytest.mark.parametrize(
    "use", ["absent.plot", "absent.__version__", "plot()", "[*plot]", "plot[0]", "loads(pickled)"]
)
def test_call_may_import_the_package_but_not_use_it(import_script: ImportScript, use: str) -> None:
    variables = import_script("from absent.plots import plot")
    exec("import absent.plots as plots, absent", variables)
    exec("import absent", {"__name__": "late_module", "__file__": "/job/late_module.py"})
    missing_packages.import_or_stand_in("absent.plots")
    with pytest.raises(ModuleNotFoundError, match="'absent'"):
        exec(use, variables, {"loads": pickle.loads, "pickled": b"cabsent\nplot\n."})


def test_imports_are_left_alone_if_nothing_is_missing(import_script: ImportScript) -> None:
    before = builtins.__import__, importlib.import_module
    import_script("import pytest")
    assert (builtins.__import__, importlib.import_module) == before
