"""The check *checkpoint* names a cause only if undoing it makes the resumed job right."""

from __future__ import annotations

from pathlib import Path

import pytest
from pyboinc_simulator.checks.causes.checkpoint_causes import ResumeExplanation, _with_users_names
from pyboinc_simulator.checks.causes.checkpoint_losses import cause_of, fix_for
from pyboinc_simulator.probes.launcher import ProbeResult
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


@pytest.mark.parametrize(
    ("names", "subject", "object_"), [(["a"], "it is", "it"), (["a", "b"], "they are", "them")]
)
def test_cause_and_fix_agree_in_number_with_the_losses(
    names: list[str], subject: str, object_: str
) -> None:
    losses = [ProbeObservation(StateLoss.RESET, name, "", {"missing": ""}) for name in names]
    assert f"; if {subject} put back" in cause_of(losses, [])
    assert f"and restore {object_} just before" in fix_for(losses, [], "app_slave.py:9")


def test_files_of_a_pools_call_are_named_as_the_user_knows_them() -> None:
    directory = ProbeObservation(SlaveStep.CALL_DIRECTORY, "_/_", "", {})
    result = ProbeResult(None, 0, "", ((directory,),))
    explanation = ResumeExplanation("_/_/a grows", "Flush _/_/a", ("_/_/a is left",))
    assert _with_users_names(explanation, result)[:3] == ("a grows", "Flush a", ("a is left",))


def test_file_that_is_emptied_when_it_is_opened_is_the_cause(tmp_path: Path) -> None:
    def slave(job: Job) -> int:
        total = int(job.files.get("total", "0") or "-1")
        for step in range(job.load_checkpoint() or 0, 2):
            job.write("total", str(total))
            job.save_checkpoint(step + 1)
        return total

    (finding,) = check_in_process(tmp_path, "checkpoint", slave).findings
    assert finding.cause.startswith("opening total for writing (app_slave.py:1) empties it")
    assert finding.fix == "Write to another name, and then call os.replace"
