"""Runs pools whose calls start or look for installed programs, which hosts may lack.

The quick tests are in ``test_function_programs.py``.
"""

from __future__ import annotations

import pytest
from pools.pool_files import script
from pools.served_pools import run
from runs.installed_programs import install_program, record_package


def test_run_lists_its_programs_and_depends_on_their_packages(tmp_path):
    prefix = tmp_path / "env"
    install_program(prefix, "notifier", ":")
    search_path = install_program(prefix, "solver", "echo $ACTIVATED")
    (prefix / "etc/conda/activate.d").mkdir(parents=True)
    (prefix / "etc/conda/activate.d/solver.sh").write_text("export ACTIVATED=old")
    record_package(prefix, "solver", "1", "solver")
    install_program(prefix, "namer", "echo scratch")
    body = f"""import shutil, subprocess
    os.system("echo removing /$(namer) >> {tmp_path}/commands")
    if shutil.which("notifier"):
        subprocess.call("notifier")
    else:
        os.system("echo installing >> {tmp_path}/commands")
    return subprocess.check_output("solver", text=True)"""
    workdir = script(tmp_path / "job", body, "", [0])
    ran = run(workdir, "fit.py", PATH=search_path, ACTIVATED="old")
    assert ran.stdout == "['old\\n']\n"
    assert "they need     the program solver, perhaps the program namer, perhaps" in ran.stderr
    assert set((tmp_path / "commands").read_text().splitlines()) == {"removing /scratch"}

    install_program(prefix, "solver", "echo new")
    record_package(prefix, "solver", "2", "solver")
    assert run(workdir, "fit.py", PATH=search_path).stdout == "['new\\n']\n"


def test_fallback_with_another_result_gets_only_a_warning(tmp_path):
    body = """import subprocess
    try:
        return subprocess.check_output("solver", text=True)
    except OSError:
        return 'unknown'"""
    workdir = script(tmp_path / "job", body, "", [0])
    ran = run(workdir, "fit.py", PATH=install_program(tmp_path / "env", "solver"))
    assert "perhaps the program solver" in ran.stderr
    assert "gives another result on hosts without the program solver" in ran.stderr


def test_program_of_conda_is_listed_rather_than_sent_if_a_call_locates_it(tmp_path):
    search_path = install_program(tmp_path / "env", "solver")
    record_package(tmp_path / "env", "solver", "1", "solver")
    body = "return os.popen(__import__('shutil').which('solver')).read()"
    ran = run(script(tmp_path / "job", body, "", [0]), "fit.py", PATH=search_path)
    assert ran.stdout == "['solved\\n']\n"
    assert "the program solver" in ran.stderr
    assert "bin/solver" not in ran.stderr


def test_program_that_a_call_only_looks_for_is_required_if_it_fails_without(tmp_path):
    install_program(tmp_path / "env", "viewer")
    body = """import shutil
    shutil.which("viewer")
    return len(shutil.which("solver")) > 0"""
    workdir = script(tmp_path / "job", body, "", [0])
    ran = run(workdir, "fit.py", PATH=install_program(tmp_path / "env", "solver"))
    assert ran.stdout == "[True]\n"
    assert "they need     the program solver, perhaps the program viewer" in ran.stderr


def test_call_that_fails_after_a_search_for_a_program_names_that_program(tmp_path):
    body = """os.environ.pop("PYBOINC_SLOT_USERS_PATH", None)  # as on another computer
    return len(__import__("shutil").which("solver"))"""
    workdir = script(tmp_path / "job", body, "skip_trial=True", [0])
    ran = run(workdir, "fit.py", code=1, PATH=install_program(tmp_path / "env", "solver"))
    assert "has run on a host without the program solver" in ran.stderr


@pytest.mark.linux
@pytest.mark.parametrize("error", ["RuntimeError", "ImportError"])
def test_call_that_lacks_a_system_library_is_sent_again_and_requires_it(tmp_path, error):
    body = f"""if not os.path.exists({str(tmp_path / "was tried")!r}):  # as on a host without it
        open({str(tmp_path / "was tried")!r}, "w").close()
        raise {error} from OSError("libm.so.6: cannot open shared object file")
    return argument"""
    ran = run(script(tmp_path / "job", body, "skip_trial=True", [1]), "fit.py")
    assert ran.stdout == "[1]\n"
    assert "has not found the system library libm.so.6 on a host" in ran.stderr


def test_copy_of_a_program_of_conda_gets_a_warning(tmp_path):
    install_program(tmp_path / "env", "solver")
    record_package(tmp_path / "env", "solver", "1", "solver")
    arguments = [f"{tmp_path}/env/bin/solver"]
    workdir = script(tmp_path / "job", "return os.system(argument)", "", arguments)
    assert "without the rest of its conda environment" in run(workdir, "fit.py").stderr


def test_untried_call_that_ignores_a_missing_program_is_sent_again(tmp_path):
    body = """os.environ.pop("PYBOINC_SLOT_USERS_PATH", None)  # as on another computer
    return os.popen("solver 2> /dev/null").read()"""
    workdir = script(tmp_path / "job", body, "skip_trial=True", [0])
    ran = run(workdir, "fit.py", PATH=install_program(tmp_path / "env", "solver"))
    assert ran.stdout == "['solved\\n']\n"
    assert "has not found the program solver on a host, and is sent again" in ran.stderr


ON_ANOTHER_COMPUTER = """if "-try-" not in os.getcwd():
        os.environ.pop("PYBOINC_SLOT_USERS_PATH", None)
        Path(os.environ.get("PYBOINC_SLOT", ""), "pyboinc..bin/solver").unlink(missing_ok=True)
    answer = os.popen("solver").read()
    """


@pytest.mark.parametrize(
    ("settings", "is_compared"),
    [("", True), ("skip_trial=True, optional_programs=['solver']", False)],
)
def test_call_that_only_logs_a_programs_answer_runs_without_it(tmp_path, settings, is_compared):
    body = f"{ON_ANOTHER_COMPUTER}print(answer, file=__import__('sys').stderr); return argument"
    workdir = script(tmp_path / "job", body, settings, [1])
    ran = run(workdir, "fit.py", PATH=install_program(tmp_path / "env", "solver"))
    assert ran.stdout == "[1]\n"
    assert len(list((workdir / "old").iterdir())) == 1
    assert ("to see whether it needs the program solver" in ran.stderr) == is_compared
    assert (
        "its results may be wrong" in ran.stderr.partition("without the program")[2]
    ) == is_compared


def test_installed_tool_runs_with_its_own_python_and_a_helper_with_the_jobs(tmp_path):
    search_path = install_program(tmp_path / "env", "solver")
    (tmp_path / "env/bin/solver").write_text("#!/usr/bin/env python3\n")
    (tmp_path / "env/bin/python3").write_text("#!/bin/sh\necho own\n")
    (tmp_path / "env/bin/python3").chmod(0o755)
    body = """return os.popen("solver; python3 $PWD/helper.py").read().split()"""
    workdir = script(tmp_path / "job", body, "skip_trial=True, include=['helper.py']", [0])
    (workdir / "helper.py").write_text("print('job')")
    assert run(workdir, "fit.py", PATH=search_path).stdout == "[['own', 'job']]\n"
