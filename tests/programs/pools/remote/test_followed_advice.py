"""Follows a pool's advice literally: what a run says to give is pasted into the same script."""

from __future__ import annotations

import random
import re
import shlex
from typing import NamedTuple

import pytest
from pools.served_pools import run
from runs.masters import Workdir

pytestmark = pytest.mark.linux

SCRIPT = """
import argparse, os, random, subprocess
from contextlib import suppress
from pathlib import Path
from pyboinc import Pool

class Opaque:
    def __reduce__(self):
        return Opaque, (), vars(self)

    def __repr__(self):
        return "'opaque'"

def call(argument):
    {body}

if __name__ == "__main__":
    argparse.ArgumentParser().parse_args()  # it rejects every flag
    with Pool({settings}) as pool:
        print(pool.map(call, [0]))
"""

_KEYWORD_PATTERN = re.compile(r"""give the pool (\w+)=(\[['"].*?\]|"\w+"|\w+)""")
_LINE_PATTERN = re.compile(r"^    (\w+) = (\[.*\])$", re.MULTILINE)
_VARIABLE_PATTERN = re.compile(r"""(?:set|with) (PYBOINC_\w+)=('.*?'|[^\s,;)]+)""")

PUBLIC = {"PYBOINC_PUBLIC_HOSTS": "1"}
FILES = {"data/a.txt": "a" * 3, "data/b.txt": "b" * 3, ".hidden/c.txt": "ccc"}
FILES["login.ini"] = "db_pass" + 'word = "dummy-4711-words"'


class Case(NamedTuple):
    body: str
    environ: dict[str, str]
    advised: set[str]
    result: object
    written: str = ""


CASES = {
    "file that a host has missed": Case(
        "return Path('da' + 'ta', 'a' * (argument + 1) + '.txt').read_text()",
        {},
        {"include"},
        "aaa",
    ),
    "file that a public host has missed": Case(
        "return Path('data', chr(97 + argument) + '.txt').read_text()",
        PUBLIC,
        {"include"},
        "aaa",
    ),
    "files that are withheld from public hosts": Case(
        "return len(list(Path('data').glob('*.txt')))", PUBLIC, {"include"}, 2
    ),
    "output of a public host": Case(
        "return Path('out.txt').write_text('aaa')", PUBLIC, {"outputs"}, 3, "out.txt"
    ),
    "hidden file": Case(
        "return Path(chr(46) + 'hidden', 'c.txt').read_text()", {}, {"include"}, "ccc"
    ),
    "variable that a host has missed": Case(
        "return os.getenv('QT_COLOUR')", {}, {"send_env"}, "red"
    ),
    "variable that a public host has missed": Case(
        "return os.getenv('QT_COLOUR')", PUBLIC, {"send_env"}, "red"
    ),
    "directory and variable of a command": Case(
        "return subprocess.getoutput('ls data | wc -l; echo $QT_COLOUR')",
        {},
        {"include", "send_env", "PYBOINC_FRESH"},
        "2\nred",
    ),
    "large result": Case(
        "return random.Random(0).randbytes(300_000)",
        {"PYBOINC_MAX_OUTPUT": "100kB"},
        {"max_output"},
        random.Random(0).randbytes(300_000),
    ),
    "large output file": Case(
        "Path('out.bin').write_bytes(os.urandom(300_000)); return 1",
        {"PYBOINC_MAX_OUTPUT": "100kB"},
        {"max_output", "PYBOINC_FRESH"},
        1,
        "out.bin",
    ),
    "result that must be unpickled": Case("return Opaque()", {}, {"trust_results"}, "opaque"),
    "credential": Case(
        "return len(Path('login.ini').read_text())",
        {"PYBOINC_INCLUDE": "login.ini"},
        {"PYBOINC_ALLOW_CREDENTIALS"},
        32,
    ),
}


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_advice_works_when_it_is_pasted(tmp_path, case):
    for name in FILES:
        (tmp_path / name).parent.mkdir(exist_ok=True)
    workdir = Workdir(tmp_path, {"fit.py": SCRIPT.format(body=case.body, settings=""), **FILES})
    environ = {"QT_COLOUR": "red", **case.environ}
    said = run(workdir, "fit.py", code=None, **environ).stderr
    keywords = dict(_KEYWORD_PATTERN.findall(said) + _LINE_PATTERN.findall(said))
    variables = {name: shlex.split(value)[0] for name, value in _VARIABLE_PATTERN.findall(said)}
    assert {*keywords, *variables} == case.advised, said

    settings = ", ".join(map("=".join, keywords.items()))
    (workdir / "fit.py").write_text(SCRIPT.format(body=case.body, settings=settings))
    followed = run(workdir, "fit.py", **environ, **variables)
    assert followed.stdout == f"{[case.result]}\n"
    assert "give the pool" not in followed.stderr, followed.stderr
    assert (workdir / case.written).exists()
