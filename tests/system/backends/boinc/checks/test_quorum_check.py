"""Tests quorums at a BOINC project, and the checks that reject a quorum which would not work.

The *rules* are the user's ``validate`` and ``compare`` functions in ``app_types.py``.  Only the
validator "script" runs them; "bitwise" compares bytes, and "trivial" accepts anything.

The fixture ``harness`` takes the place of a master with quorum 2.  Its ``world`` imitates the
project's daemons and hosts, and ``world.compute`` replaces the slave.
"""

from __future__ import annotations

import math
import sys
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest
from boinc_project.quorum_harness import harness
from servers.contract import BoincHarness

from pyboinc import codec
from pyboinc.backends.boinc.checks import quorum_check
from pyboinc.backends.boinc.checks.permissions import User
from pyboinc.backends.finding import find_backend
from pyboinc.errors import ConfigurationError
from pyboinc.jobs.backend_api.attempts import OUTPUTS_DIFFER, outputs_differ

__all__ = ["harness"]  # a fixture

TYPES = "from pyboinc import close_to\ncompare = close_to(relative=1e-12)\n"


def test_quorum_uses_compare_for_slightly_different_outputs(harness: BoincHarness) -> None:
    harness.project.set_up(validator="script")
    (harness.path / "app_types.py").write_text(TYPES)
    harness.call(2)
    roots = iter([math.sqrt(2), math.nextafter(math.sqrt(2), 2)])
    harness.world.compute = lambda data: codec.encode(next(roots))
    harness.open()
    harness.submit()
    harness.wait_for_outcomes(1)
    assert harness.outcomes() == {"0.out": math.sqrt(2)}
    hosts = harness.project.select("select hostid from result where outcome=1")
    assert len({*hosts}) == 2


def test_disagreeing_outputs_are_reported_as_cause(harness: BoincHarness) -> None:
    harness.project.set_up(validator="bitwise")
    harness.call(2)
    numbers = count()
    harness.world.compute = lambda data: codec.encode(next(numbers))
    harness.open()
    harness.submit()
    # Each instance needs another host, so the job must give up before all twelve hosts are used.
    harness.project.execute("update workunit set max_total_results=5")
    while not any(outputs_differ(attempts) for _, attempts in harness.backend.retried()):
        assert harness.world.step()
    harness.wait_for_outcomes(1)
    assert harness.failure("0").cause == OUTPUTS_DIFFER
    assert any(OUTPUTS_DIFFER in text for text in harness.backend.first_errors)


def test_package_missing_on_validator_is_reported_up_front(harness: BoincHarness) -> None:
    harness.project.set_up(validator="script")
    (harness.path / "app_types.py").write_text("import is_on_volunteers_only\n" + TYPES)
    harness.call(2)
    with pytest.raises(ConfigurationError, match="can not compare .*'is_on_volunteers_only'"):
        harness.open()
    assert harness.project.select("select id from batch") == []


def test_outdated_validator_rejects_only_new_batches(
    harness: BoincHarness, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """A validator with an old PyBOINC can only compare bytes.

    A batch that has jobs already gets a warning.  One without jobs is refused.
    """
    harness.project.set_up(validator="script")
    harness.call(2)
    harness.open()
    harness.submit()
    script = harness.project.root / "bin/pyboinc_validate"
    script.write_text(
        script.read_text().replace(sys.executable, str(create_python_with_old_pyboinc(tmp_path)))
    )
    harness.call(3)
    harness.open()
    harness.submit()
    assert len(harness.project.workunits()) == 2
    assert "has an older PyBOINC; the project's owner must install" in capfd.readouterr().err
    harness.project.execute("delete from workunit")
    harness.call(4)
    harness.open()
    with pytest.raises(ConfigurationError, match=r"byte for byte.* run: pyboinc setup "):
        harness.submit()


def create_python_with_old_pyboinc(workdir: Path) -> Path:
    """Create a Python whose PyBOINC lacks the validator's module; return its path."""
    (workdir / "older/pyboinc").mkdir(parents=True, exist_ok=True)
    (workdir / "older/pyboinc/__init__.py").touch()
    python = workdir / "older/python"
    python.write_text(f'#!/bin/sh\nPYTHONPATH={workdir}/older exec {sys.executable} -S "$@"\n')
    python.chmod(0o755)
    return python


def test_rules_unreadable_by_validator_are_reported_with_fix(
    harness: BoincHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The master keeps rewriting run.json, so the fix for that file is a umask, not a chmod."""
    harness.project.set_up(validator="script")
    # The project's owner, as whom the validator runs, is in none of our groups.
    stranger = User(54321, frozenset())
    monkeypatch.setattr(quorum_check, "find_user", lambda number: stranger)
    (harness.path / "app_types.py").write_text(TYPES)
    harness.open()
    harness.call(2)
    (harness.path / "app_types.py").chmod(0o600)
    # Pretend that the validator's user can enter all parent directories of the files.
    monkeypatch.setattr(User, "find_barrier", lambda self, path: None)
    for name, remedy in (("app_types.py", "chmod o+r "), ("run.json", "umask 022, and start the")):
        with pytest.raises(ConfigurationError, match=f"54321, who can .*{name}; run: ") as caught:
            harness.submit()
        assert remedy in str(caught.value)
        (harness.path / "app_types.py").chmod(0o644)
        (harness.path / ".pyboinc/run.json").chmod(0o600)
    (harness.path / ".pyboinc/run.json").chmod(0o644)
    harness.submit()
    assert len(harness.project.workunits()) == 1


def test_quorum_raised_on_resume_is_checked_like_new_batch(harness: BoincHarness) -> None:
    harness.project.set_up(validator="trivial")
    record = harness.directory.run_record
    record.limits["quorum"] = 1
    harness.call(2)
    harness.open()
    harness.submit()
    record.limits["quorum"] = 2
    harness.open()
    with pytest.raises(ConfigurationError, match="treats all outputs as equal; .*quorum 1"):
        harness.submit()
    assert harness.project.select("select min_quorum from workunit") == [(1,)]


def test_bitwise_validator_does_not_load_rules(harness: BoincHarness) -> None:
    harness.project.set_up(validator="bitwise")
    (harness.path / "app_types.py").write_text("import is_on_volunteers_only\n" + TYPES)
    harness.call(2)
    harness.open()
    harness.submit()
    assert len(harness.project.workunits()) == 1


@pytest.mark.parametrize(
    ("validator", "message"),
    [
        ("script", "agree with itself; its owner must run: pyboinc setup "),
        ("trivial", "treats all outputs as equal; .* --validator script"),
    ],
)
def test_ineffective_quorum_is_rejected(
    harness: BoincHarness, validator: str, message: str
) -> None:
    """Either the validator accepts anything, or one host may get all instances of a job."""
    harness.project.set_up(validator=validator)
    if validator == "script":
        path = harness.project.root / "config.xml"
        option = "<one_result_per_host_per_wu>1</one_result_per_host_per_wu>"
        path.write_text(path.read_text().replace(option, ""))
    harness.call(2)
    backend = find_backend("boinc")(harness.directory, harness.settings)
    with closing(backend), pytest.raises(ConfigurationError, match=message):
        backend.check_settings()  # type: ignore[attr-defined]  # an optional method
    with pytest.raises(ConfigurationError, match=message):
        harness.open()
    assert harness.project.select("select id from batch") == []
