"""A user of ``--ssh`` or ``--slurm`` reads nothing about a lab or its administrator."""

from __future__ import annotations

import ast
import re

import pytest
from source import ROOT

from pyboinc.lab.private.wording import reword

ONLY_IN_A_REAL_LAB = re.compile("too old|only to Linux")


def messages_in(path):
    tree = ast.parse(path.read_text())
    parts = {id(part) for node in ast.walk(tree) for part in getattr(node, "values", ())}
    docstrings = {id(node.value) for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            yield "".join(
                each.value if isinstance(each, ast.Constant) else "X" for each in node.values
            )
        elif isinstance(node, ast.Constant) and id(node) not in parts | docstrings:
            yield str(node.value)


def test_messages_about_packages_and_hosts_lose_the_lab():
    patterns = "lab/server/packages/*.py", "lab/backend/package_sender.py", "lab/clients/l*.py"
    paths = [path for pattern in patterns for path in (ROOT / "pyboinc").glob(pattern)]
    messages = [text for path in paths for text in messages_in(path) if " " in text]
    texts = [reword(text) for text in messages if not ONLY_IN_A_REAL_LAB.search(text)]
    assert len(texts) > 50
    assert [text for text in texts if re.search(r"\blab\b|administrator|boinccmd", text)] == []


def test_hosts_lose_their_numbers():
    assert reword("2 jobs wait at ws1#1, ws2#12; it") == "2 jobs wait at ws1, ws2; it"


@pytest.mark.parametrize("text", ["/home/lab/data lab.csv", "the lab-7 host", "the label", "a#1/b"])
def test_users_own_names_stay(text):
    assert reword(text) == text
