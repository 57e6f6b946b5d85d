"""The check *checkpoint* names a cause only if undoing it makes the resumed job right."""

from __future__ import annotations

from pathlib import Path

import pytest
from pyboinc_simulator.checks.causes.checkpoint_losses import fix_for
from pyboinc_simulator.probes.probe import ProbeObservation, SlaveStep, StateLoss
from simulations.imitated_campaign import Job, check_in_process


@pytest.mark.parametrize(
    ("modes", "start"),
    [
        (["truncate"], "Flush state"),
        (["truncate", "append", "append"], "Flush state"),
        (["truncate", "rename"], "Save the content of state"),
        (["truncate", "truncate"], "Save the content of state"),
        (["open"], "Save the content of state"),
    ],
)
def test_truncating_is_advised_only_for_a_file_that_only_grows(
    modes: list[str], start: str
) -> None:
    writes = [ProbeObservation(SlaveStep.WRITE, "state", "", {"mode": mode}) for mode in modes]
    loss = ProbeObservation(StateLoss.REWRITTEN, "state", "", {})
    assert fix_for([loss], writes, "app_slave.py:9").startswith(start)


def test_variable_that_comes_back_altered_gets_no_fix() -> None:
    reset = ProbeObservation(StateLoss.RESET, "best", "", {"missing": ""})
    altered = ProbeObservation(StateLoss.ALTERED, "rng", "", {"missing": ""})
    assert fix_for([reset], [], "app_slave.py:9").startswith("Save `best`")
    assert fix_for([reset, altered], [], "app_slave.py:9") == ""


def test_unconfirmed_suspicion_is_only_an_observation(tmp_path: Path) -> None:
    """A step is repeated, but that is not why the output changes."""

    def slave(job: Job) -> bool:
        saved = job.load_checkpoint()
        for step in range(saved or 0, 4):
            job.save_checkpoint(step)
        return saved is None

    (finding,) = check_in_process(tmp_path, "checkpoint", slave).findings
    assert (finding.cause, finding.fix) == ("", "")
    assert finding.evidence[-1] == "checkpoints saved in all: 5, and 4 without a kill"


def test_wrong_checkpoint_of_a_resumed_job_is_the_cause(tmp_path: Path) -> None:
    def slave(job: Job) -> int:
        first, total = job.load_checkpoint() or (0, 0)
        for done, step in enumerate(range(first, 6), 1):
            total += step
            job.save_checkpoint((done, total))
        return total

    (finding,) = check_in_process(tmp_path, "checkpoint", slave).findings
    assert finding.cause.startswith("a resumed job saves a wrong checkpoint; from checkpoint 4")
