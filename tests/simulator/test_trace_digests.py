"""Whatever makes the simulator quicker changes nothing of what happens in it.

The digests of the traces of random small scenarios are recorded in data/simulator_traces.txt.
"""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
import scenarios
from pyboinc_simulator import compiled
from pyboinc_simulator.world.policies import Policies

from pyboinc.errors import ConfigurationError

AT_A_TIME = 16


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, scenarios.SCENARIOS, AT_A_TIME))
def test_trace_matches_recording(first: int) -> None:
    """DESIGN 3.6: the same seed gives the same trace to the byte, also after the engine changed."""
    numbers = range(first, first + AT_A_TIME)
    assert list(map(scenarios.digest, numbers)) == scenarios.recorded()[first : first + AT_A_TIME]


def test_legacy_compile_command_is_accepted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Released: it says that there is nothing to do, and removes what it made earlier."""
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    (tmp_path / "pyboinc-simulator").mkdir()
    for arguments in ([], ["--show"]):
        assert compiled.main(arguments) == 0
        assert capsys.readouterr().out.startswith("Python; ")
    assert compiled.main(["--remove"]) == 0
    assert not (tmp_path / "pyboinc-simulator").exists()


def test_policies_have_correct_types() -> None:
    """A policy that counts is a whole number, and one that is yes or no is a bool."""
    rules = Policies().with_values(daily_result_quota=3.0, deadline_check=0)
    assert (type(rules.daily_result_quota), rules.deadline_check) == (int, False)
    for value in (2.5, float("inf"), float("nan")):
        with pytest.raises(ConfigurationError, match="feeder_slots: .* is not a whole number"):
            Policies().with_values(feeder_slots=value)
