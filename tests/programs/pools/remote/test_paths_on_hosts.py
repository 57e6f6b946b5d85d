"""Tests which of the user's paths are translated for hosts, and how the others are reported."""

from __future__ import annotations

import os

import pytest
from pools.pool_files import script
from pools.served_pools import run
from runs.masters import Workdir

from pyboinc.pools.variable_pickler import encode_users_path
from pyboinc.slave.portable_paths import decode_path


@pytest.fixture
def home(tmp_path):
    for name in ("home/job", "home/data", "disk"):
        (tmp_path / name).mkdir(parents=True)
    for number in range(3):
        (tmp_path / f"home/data/{number}.txt").write_text(f"input {number}")
    return tmp_path / "home"


@pytest.mark.parametrize(
    ("text", "on_host"),
    [
        ("TOP/home/new/folder/a.txt", "/host/home/new/folder/a.txt"),
        ("TOP/disk/new/folder/", "/host/disk/new/folder/"),
        (
            "sort TOP/home/data/1.txt >TOP/home/new/a",
            "sort /host/home/data/1.txt >/host/home/new/a",
        ),
        ("TOP/home/solver --in=TOP/home/data", "TOP/home/solver --in=/host/home/data"),
        ("sort TOP/disk/shared.txt", None),
        ("TOP/disk/solver -i cases/a", None),
        ("/var/no-such-group/1/energy", None),
        ("/no-such-api/v1/stars", None),
    ],
)
def test_which_paths_are_translated(home, monkeypatch, text, on_host):
    monkeypatch.setenv("HOME", str(home))
    (home / "solver").touch(0o755)
    encoded = encode_users_path(text.replace("TOP", str(home.parent)), str(home / "job"))
    decoded = encoded and decode_path(encoded, "/host/home/job").replace(str(home.parent), "TOP")
    assert decoded == on_host


USES_HOME = """out = Path("~/out").expanduser() / str(argument)
    out.mkdir(parents=True)
    (out / "copy.txt").write_text(open(os.path.expanduser(f"~/data/{argument}.txt")).read())
    if not os.path.exists(".pyboinc"):
        os.system("n=lib; for d in ~/.$n $XDG_CACHE_HOME; do mkdir -p $d; touch $d/fonts; done")"""


def test_home_directory_leads_to_the_same_files_on_a_host(home):
    ran = run(script(home / "job", USES_HOME), "fit.py", HOME=str(home))
    assert "fonts" not in ran.stderr
    copies = [path.read_text() for path in sorted(home.glob("out/*/copy.txt"))]
    assert copies == ["input 0", "input 1", "input 2"]
    assert not (home / ".lib").exists()


@pytest.mark.linux
@pytest.mark.parametrize("has_tilde", [False, True])
def test_command_line_may_have_paths_in_the_home_directory(home, has_tilde):
    top = "~" if has_tilde else home
    (home / "out").mkdir()
    commands = [f"cp {top}/data/{number}.txt {top}/out/{number}.txt" for number in range(3)]
    commands[1] = commands[1].replace("data/1.txt", "odd.dat")
    (home / "data/1.txt").rename(home / "odd.dat")
    workdir = script(home / "job", "return os.system(argument)", "", commands)
    ran = run(workdir, "fit.py", HOME=str(home))
    assert ran.stdout == "[0, 0, 0]\n"
    assert (home / "out/1.txt").read_text() == "input 1"


def test_run_fails_if_the_only_result_is_in_a_hidden_directory_at_home(home):
    body = "out = Path.home() / '.fit'; out.mkdir(); (out / 'a.txt').touch()"
    stderr = run(script(home / "job", body, "", [0]), "fit.py", code=1, HOME=str(home)).stderr
    assert "is left out: ../.fit/a.txt is outside" in stderr
    assert "write it under a name that is not hidden" in stderr


COPIES = """text = Path(DATA + f"{argument}.txt").read_text()
    os.makedirs(OUT, exist_ok=True)
    Path(OUT, f"{argument}.txt").write_text(text)"""


def test_paths_in_variables_are_translated(home):
    data = f"{home}/data/"
    out = f"{home.parent}/disk/new/out"
    run(script(home / "job", f"{COPIES}\nDATA, OUT = {data!r}, {out!r}"), "fit.py")
    assert sorted(os.listdir(out)) == ["0.txt", "1.txt", "2.txt"]


WITH_AN_OPEN_FILE = """
import os
from pyboinc import Pool

HERE = os.getcwd()

def call(number):
    print(HERE and number, file=table, flush=True)

if __name__ == "__main__":
    table = open("table.txt", "w")
    with Pool(1) as pool:
        pool.map(call, [1])
"""


def test_call_fails_by_name_without_a_file_that_the_main_block_has_opened(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": WITH_AN_OPEN_FILE})
    assert "name 'table' is not defined" in run(workdir, "fit.py", code=1).stderr
