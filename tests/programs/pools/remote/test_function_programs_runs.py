"""Runs pools whose calls start or look for installed programs, which hosts may lack.

The quick tests are in ``test_function_programs.py``.
"""

from __future__ import annotations

import pytest
from pools.pool_files import script
from pools.served_pools import run
from runs.installed_programs import install_program, record_package


def test_program_of_conda_is_not_sent_if_a_call_locates_it(tmp_path):
    search_path = install_program(tmp_path / "env", "solver")
    record_package(tmp_path / "env", "solver", "1", "solver")
    body = "return os.popen(__import__('shutil').which('solver')).read()"
    ran = run(script(tmp_path / "job", body, "", [0]), "fit.py", PATH=search_path)
    assert ran.stdout == "['solved\\n']\n"
    assert "bin/solver" not in ran.stderr


def test_call_that_fails_after_a_search_for_a_program_names_that_program(tmp_path):
    body = """os.environ.pop("PYBOINC_SLOT_USERS_PATH", None)  # as on another computer
    return len(__import__("shutil").which("solver"))"""
    workdir = script(tmp_path / "job", body, "", [0])
    ran = run(workdir, "fit.py", code=1, PATH=install_program(tmp_path / "env", "solver"))
    assert "has run on a host without the program solver" in ran.stderr


@pytest.mark.linux
@pytest.mark.parametrize("error", ["RuntimeError", "ImportError"])
def test_call_that_lacks_a_system_library_is_sent_again_and_requires_it(tmp_path, error):
    body = f"""if not os.path.exists({str(tmp_path / "was tried")!r}):  # as on a host without it
        open({str(tmp_path / "was tried")!r}, "w").close()
        raise {error} from OSError("libm.so.6: cannot open shared object file")
    return argument"""
    ran = run(script(tmp_path / "job", body, "", [1]), "fit.py")
    assert ran.stdout == "[1]\n"
    assert "has not found the system library libm.so.6 on a host" in ran.stderr


def test_call_that_ignores_a_missing_program_is_sent_again(tmp_path):
    body = """os.environ.pop("PYBOINC_SLOT_USERS_PATH", None)  # as on another computer
    return os.popen("solver 2> /dev/null").read()"""
    workdir = script(tmp_path / "job", body, "", [0])
    ran = run(workdir, "fit.py", PATH=install_program(tmp_path / "env", "solver"))
    assert ran.stdout == "['solved\\n']\n"
    assert "has not found the program solver on a host, and is sent again" in ran.stderr


@pytest.mark.parametrize(("word", "result"), [("__file__", "solved\n"), ("'--version'", None)])
def test_call_that_swallows_a_failed_start_needs_the_program_if_it_names_a_file(
    tmp_path, word, result
):
    body = f"""os.environ.pop("PYBOINC_SLOT_USERS_PATH", None)  # as on another computer
    with __import__("contextlib").suppress(OSError):
        return [__import__("subprocess").check_output(["solver", {word}], text=True)]
    return [None]"""
    workdir = script(tmp_path / "job", body, "", [0])
    ran = run(workdir, "fit.py", PATH=install_program(tmp_path / "env", "solver"))
    assert ran.stdout == f"{[[result]]}\n"


def test_call_runs_without_an_optional_program(tmp_path):
    body = """os.environ.pop("PYBOINC_SLOT_USERS_PATH", None)  # as on another computer
    print(os.popen("solver").read(), file=__import__("sys").stderr)
    return argument"""
    workdir = script(tmp_path / "job", body, "optional_programs=['solver']", [1])
    ran = run(workdir, "fit.py", PATH=install_program(tmp_path / "env", "solver"))
    assert ran.stdout == "[1]\n"
    assert len(list((workdir / "old").iterdir())) == 1
    assert "without the program" not in ran.stderr


def test_installed_tool_runs_with_its_own_python_and_a_helper_with_the_jobs(tmp_path):
    search_path = install_program(tmp_path / "env", "solver")
    (tmp_path / "env/bin/solver").write_text("#!/usr/bin/env python3\n")
    (tmp_path / "env/bin/python3").write_text("#!/bin/sh\necho own\n")
    (tmp_path / "env/bin/python3").chmod(0o755)
    body = """return os.popen("solver; python3 $PWD/helper.py").read().split()"""
    workdir = script(tmp_path / "job", body, "include=['helper.py']", [0])
    (workdir / "helper.py").write_text("print('job')")
    assert run(workdir, "fit.py", PATH=search_path).stdout == "[['own', 'job']]\n"
