"""Tests the small decisions of the checks, each with stand-ins for the runs that it judges."""

from __future__ import annotations

from contextlib import closing, nullcontext
from types import SimpleNamespace

import pytest
from pyboinc_simulator.campaign.scenario import Event, Kind, Scenario
from pyboinc_simulator.campaign.watchdog import NoEnd
from pyboinc_simulator.checks import (
    baseline,
    determinism,
    for_pytest,
    limits,
    shared_host,
    timing,
    validation,
)
from pyboinc_simulator.checks.causes import missed_files, other_cores
from pyboinc_simulator.checks.causes.master_restart_causes import _LeftoverSearch
from pyboinc_simulator.checks.findings import CheckResult, Finding, Severity
from pyboinc_simulator.checks.running import varying_outputs
from pyboinc_simulator.checks.running.experiments import Experiments
from pyboinc_simulator.checks.running.job_experiments import JobExperiments
from pyboinc_simulator.checks.running.options import make_campaign
from pyboinc_simulator.checks.running.read_options import read_options
from pyboinc_simulator.checks.running.varying_outputs import has_same_effect
from pyboinc_simulator.probes.launcher import ProbeResult
from pyboinc_simulator.probes.probe import (
    Probe,
    ProbeObservation,
    SlaveStep,
    Trait,
)

from pyboinc.errors import ConfigurationError


def result_with(*observations, output=b"", stderr=""):
    return ProbeResult(output, 0, stderr, (observations,))


def test_program_without_a_master_is_refused_with_what_it_has_said(monkeypatch):
    monkeypatch.setattr(baseline, "_advice", lambda experiments: [])
    report = SimpleNamespace(reads_stdin=False)
    last_exit = SimpleNamespace(report=report, stderr="no such file\n", exit_code=1)
    run = SimpleNamespace(last_exit=last_exit, contacted_project=False, has_worked=False)
    experiments = SimpleNamespace(baseline=run, options=SimpleNamespace(program="fit.py"))
    with pytest.raises(ConfigurationError, match=r"nothing to simulate; it said:\s+no such file"):
        baseline.require_jobs(experiments)


@pytest.mark.parametrize(
    ("change", "run", "warns"),
    [
        pytest.param(None, SimpleNamespace(wrong=(0,)), True, id="wrong outputs change nothing"),
        pytest.param("value", SimpleNamespace(wrong=(0,)), False, id="they change the answer"),
        pytest.param(None, SimpleNamespace(wrong=()), False, id="none could be made wrong"),
        pytest.param(None, None, False, id="the run does not end"),
    ],
)
def test_answer_that_is_all_masked_is_incomplete(monkeypatch, change, run, warns):
    monkeypatch.setattr(baseline, "parts_of_answer", lambda run: ["what it printed"])
    monkeypatch.setattr(baseline, "_shows_text_of_outputs", lambda experiments: False)
    monkeypatch.setattr(baseline, "_has_results_in_files", lambda experiments: False)
    monkeypatch.setattr(baseline, "_uncompared_answer", lambda masked: masked)

    def run_scenario(scenario):
        if run is None:
            raise NoEnd("it waits")
        return run

    experiments = SimpleNamespace(
        not_compared={},
        masked=["total"],
        compares_results=False,
        baseline=SimpleNamespace(calls=["a job"]),
        budget=SimpleNamespace(suspended=nullcontext),
        keeping_no_files=nullcontext,
        run=run_scenario,
        changes_answer=lambda run: bool(change),
    )
    findings = []
    result = SimpleNamespace(exercised=["a run"], incomplete=[], add=findings.append)
    baseline.check_answer_was_compared(experiments, result)
    assert findings == [("total",)] * warns
    assert len(result.incomplete) == warns


@pytest.mark.parametrize(
    ("is_appended", "size", "expected"), [(True, 2, True), (True, 1, False), (False, 2, False)]
)
def test_file_is_appended_again_only_if_a_restart_makes_it_longer(is_appended, size, expected):
    def answer(size):
        return SimpleNamespace(files={"log": SimpleNamespace(size=size)})

    files_used = {"log": SimpleNamespace(is_appended=is_appended)}
    comparison = SimpleNamespace(differences=[SimpleNamespace(where="log")])
    search = SimpleNamespace(
        _run=SimpleNamespace(files_used=files_used, answer=answer(size)),
        _compared=SimpleNamespace(comparison=comparison),
        _experiments=SimpleNamespace(baseline=SimpleNamespace(answer=answer(1))),
    )
    assert _LeftoverSearch._is_appended_again(search, "log") is expected


def test_missed_file_is_narrowed_down_to_the_one_that_matters(monkeypatch, tmp_path):
    def has_same_effect(jobs, job, probe, limited):
        return "data/b.csv" in limited.only_files

    monkeypatch.setattr(missed_files, "has_same_effect", has_same_effect)
    looked_for = ProbeObservation(SlaveStep.LOOKUP, "a.csv", "fit.py:3", {})
    copied = ProbeObservation(SlaveStep.COPIED, "data/b.csv", "fit.py:5", {})
    (tmp_path / "data").mkdir()
    jobs = SimpleNamespace(
        probe=lambda job, probe: result_with(looked_for, copied),
        succeeded=lambda candidates: [],
        experiments=SimpleNamespace(
            baseline=SimpleNamespace(uses_executor=True),
            campaign=SimpleNamespace(program=SimpleNamespace(directory=tmp_path)),
        ),
    )

    finding = missed_files._explain(jobs, 0, Probe(), Finding("", Severity.ERROR, ""))

    assert finding.location == "fit.py:5"
    assert finding.cause.startswith("it starts a program, and depends on data/b.csv,")
    assert finding.fix.startswith('Give include=["data", "data/b.csv"] to the pool')


def test_job_that_fails_on_one_core_contradicts_nothing():
    jobs = SimpleNamespace(
        probe=lambda job, probe: probe.host_cores, failure_of=lambda job, cores: cores == 1
    )
    assert not other_cores._is_contradicted(jobs, 0, ["1"])


@pytest.mark.parametrize(
    ("whole", "part", "expected"), [(3, 3, True), (3, 5, False), (3, None, False), (None, 3, False)]
)
def test_part_of_a_probe_has_the_same_effect_if_the_job_fails_at_the_same_line(
    whole, part, expected
):
    limited = Probe(only_files=("a",))

    def probe(job, probe):
        line = part if probe == limited else whole
        return result_with(stderr=f'  File "fit.py", line {line}' if line else "")

    jobs = SimpleNamespace(
        probe=probe, succeeded=list, failure_of=lambda job, result: result.stderr
    )
    assert has_same_effect(jobs, 0, Probe(), limited) is expected


def test_jobs_that_share_no_file_are_said_to_be_unchecked():
    def observe(job):
        return result_with(ProbeObservation(SlaveStep.SHARED_WRITE, f"/tmp/{job}", "", {}))

    calls = [SimpleNamespace(job=SimpleNamespace(slave="s.py"))] * 3
    jobs = SimpleNamespace(calls=calls, succeeded=lambda: range(3), observe=observe)
    result = CheckResult("shared-host")
    assert shared_host._choose_partner(jobs, 0, [2], result) == 2
    assert result.not_checked[0].endswith("job 0 shares none with the 2 other jobs tried")


def test_limits_are_not_checked_without_a_successful_job(monkeypatch):
    monkeypatch.setattr(limits, "JobExperiments", lambda _: SimpleNamespace(succeeded=list))
    result = CheckResult("limits")
    limits.run(None, result)
    assert result.not_checked == ["no job has succeeded"]


@pytest.mark.parametrize(("among_first", "is_incomplete"), [(15, False), (14, True)])
def test_bias_is_untested_if_few_of_the_first_jobs_have_the_slave(among_first, is_incomplete):
    slaves = ["a.py"] * among_first + ["b.py"] * (30 - among_first) + ["a.py"] * 30
    reasons = []
    options = SimpleNamespace(sameness=SimpleNamespace(is_declared=True))
    jobs = SimpleNamespace(
        calls=[SimpleNamespace(job=SimpleNamespace(slave=slave)) for slave in slaves],
        experiments=SimpleNamespace(options=options, mark_incomplete=reasons.append),
        job_of=lambda scenario: 0,
    )
    JobExperiments.extend_to_many_jobs(jobs, Scenario())
    assert bool(reasons) is is_incomplete


def test_sample_has_no_answer_to_judge():
    reasons = []
    experiments = SimpleNamespace(
        options=SimpleNamespace(sample=3),
        budget=SimpleNamespace(is_explaining=False),
        mark_not_checked=reasons.append,
    )
    assert Experiments.attempt(experiments, Scenario.of(Event(Kind.REVERSED))).run is None
    assert reasons[0].startswith("judging")


def test_expired_timeout_is_taken_from_the_slow_run(monkeypatch):
    def run_with(timeouts):
        return SimpleNamespace(last_exit=SimpleNamespace(report=SimpleNamespace(timeouts=timeouts)))

    monkeypatch.setattr(timing, "require_observed", lambda scenario, run: None)
    slow = SimpleNamespace(run=run_with({"fit.py:9": 30.0}), effect="it fails", evidence=())
    experiments = SimpleNamespace(
        attempt=lambda scenario: slow, check_values_differ=bool, baseline=run_with({})
    )
    finding = timing._expired_timeout(experiments, Scenario())
    assert finding.location == "fit.py:9"
    assert finding.cause.startswith("its timeout of 30 s expires")


def test_varying_output_has_the_same_effect_if_it_differs_only_from_the_undisturbed(monkeypatch):
    whole = Probe(repetition=1)
    limited = Probe(repetition=2)
    alike = {(7, whole, limited)}
    monkeypatch.setattr(varying_outputs, "have_same_output", lambda jobs, *pair: pair in alike)
    jobs = SimpleNamespace(
        probe=lambda job, probe: result_with(output=bytes(probe.repetition)),
        succeeded=list,
        failure_of=lambda job, result: (),
        output_of=lambda job: b"",
    )
    assert has_same_effect(jobs, 7, whole, limited)


def test_fixture_passes_its_keywords_on_as_options(monkeypatch):
    def read_options(*arguments, **keywords):
        raise LookupError(keywords["sample"], keywords["every_crash_point"])

    monkeypatch.setattr(for_pytest, "read_options", read_options)
    with pytest.raises(LookupError, match=r"\(3, True\)"):
        for_pytest.Simulations.__call__(
            SimpleNamespace(), "fit.py", 1, sample=3, every_crash_point=True
        )


def test_simulation_has_the_programs_limit_on_outputs(tmp_path):
    (tmp_path / "app_master.py").touch()
    options = read_options(tmp_path / "app_master.py", (), ["--max-output", "1234"])
    with closing(make_campaign(options)) as campaign:
        assert campaign.slaves.max_output == 1234


def test_run_with_other_durations_that_does_not_end_is_left_out():
    def run(scenario):
        raise NoEnd("endless")

    experiments = SimpleNamespace(
        baseline=SimpleNamespace(calls=[0]), run=run, has_baseline_exit_code=bool
    )
    assert Experiments.runs_with_other_durations(experiments) == []


def test_rules_are_said_to_be_unchecked_if_no_output_can_be_made_wrong(monkeypatch):
    monkeypatch.setattr(validation, "JobExperiments", lambda _: SimpleNamespace(sample=list))
    validator = SimpleNamespace(rules=SimpleNamespace(validate=bool))
    campaign = SimpleNamespace(after_baseline=lambda: nullcontext(validator))
    result = CheckResult("validation")
    validation.run(SimpleNamespace(campaign=campaign), result)
    assert result.not_checked == ["the outputs have no numbers that these rules check"]


def test_rule_that_accepts_a_wrong_output_is_located_and_explained(monkeypatch):
    monkeypatch.setattr(validation, "_one_sided_compare", lambda *_: None)
    monkeypatch.setattr(validation, "_location_of", lambda experiments, rule: f"{rule}'s line")
    monkeypatch.setattr(validation, "_explain", lambda *_: "NaN passes")
    experiments = SimpleNamespace(
        campaign=None,
        attempt=lambda scenario: SimpleNamespace(effect="the answer changes", evidence=()),
        check_values_differ=bool,
        baseline=SimpleNamespace(calls=[SimpleNamespace(limits=SimpleNamespace(quorum=1))]),
        explaining=nullcontext,
    )
    finding = validation.examine(experiments, Scenario.of(Event(Kind.NAN, 0)))
    assert (finding.location, finding.cause) == ("validate's line", "NaN passes")


def test_disagreement_is_examined_with_the_probe_of_the_scenarios_job(monkeypatch):
    probes = []
    jobs = SimpleNamespace(job_of=lambda scenario: 1)
    monkeypatch.setattr(determinism, "JobExperiments", lambda _: jobs)
    monkeypatch.setattr(determinism, "_disagreeing_outputs", lambda *given: probes.append(given[2]))
    scenario = Scenario.of(Event(Kind.HOST, 1, name=Trait.HASH_SEED))
    assert determinism.examine(None, scenario) is None
    assert probes == [Probe((Trait.HASH_SEED,))]
