"""The GitHub workflow, whose parallel jobs must add up to what ``make test-all`` checks.

That runs the tox environments in ``tox.ini``.  Each job of the workflow names its share of
them as its "part".
"""

from __future__ import annotations

import re

from source import ROOT


def test_workflow_runs_every_tox_environment_once() -> None:
    (env_list,) = re.findall(r"^env_list = (.*)", (ROOT / "tox.ini").read_text(), re.MULTILINE)
    workflow = (ROOT / ".github/workflows/ci.yml").read_text()
    parts = re.findall(r"(?:part: |PART=)([\w,-]+)", workflow)
    assert sorted(",".join(parts).split(",")) == sorted(env_list.split(", "))


def test_workflow_runs_the_macos_environment_on_a_mac() -> None:
    workflow = (ROOT / ".github/workflows/ci.yml").read_text()
    assert re.search(r"runs-on: macos-.*\n(    .*\n)* +- run: make test-macos\b", workflow)
    assert "\n[testenv:macos]\n" in (ROOT / "tox.ini").read_text()
