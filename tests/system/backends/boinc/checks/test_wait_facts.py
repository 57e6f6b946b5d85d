"""Tests that a master, `pyboinc status` and `pyboinc doctor` agree on why a project's jobs wait.

The project is a stand-in: a real database, in which ``harness.world`` imitates BOINC's daemons and
hosts.  It has the hosts ada, bob and cyd, and a batch of two jobs.

The tests edit the database to let time pass.  ``rpc_time`` is when a host last asked for work.  A
row of the table ``result`` is an instance, whose ``server_state`` is 4 while it is in progress.
"""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest
from boinc_project.project_directory import boinc_host_name
from runs.cli_apps import run_cli, run_process
from runs.wait_views import agreed_reasons, announced
from servers.contract import BoincHarness

from pyboinc.backends.boinc import watch
from pyboinc.backends.boinc.batch_rows import BatchState
from pyboinc.backends.boinc.checks import diagnoses
from pyboinc.jobs.waits import announcer

HOUR = 3600


@pytest.fixture
def harness(submit_batch, monkeypatch) -> BoincHarness:
    monkeypatch.setattr(diagnoses, "REPORT_AFTER_SECONDS", 0.0)
    monkeypatch.setattr(announcer, "PATIENCE_SECONDS", 0.0)
    harness = submit_batch(max_errors=8)
    harness.project.execute("delete from host where id>3")
    harness.world.hosts = [1, 2, 3]
    harness.project.install_app_version()
    record = harness.directory.run_record
    record.project = {"project_dir": str(harness.project.root)}
    harness.directory.save(record)
    return harness


def submit(harness: BoincHarness, **limits: float) -> None:
    """Make two jobs, which the hosts have had time to ask for."""
    harness.call(2, 3, **limits)
    harness.submit()
    harness.world.daemons()
    harness.project.execute("update result set create_time=create_time-100")


def silence(harness: BoincHarness, condition: str = "true") -> None:
    harness.project.execute(f"update host set rpc_time=rpc_time-{5 * HOUR} where {condition}")


def run_on(harness: BoincHarness, hosts: list[int], fate: str) -> None:
    harness.world.hosts = hosts
    harness.world.fate = lambda name: fate
    harness.world.settle()


def feeder_has_died(harness: BoincHarness) -> None:
    submit(harness)
    run_on(harness, [1], "vanish")
    (harness.project.root / f"pid_{boinc_host_name()}/feeder.pid").write_text("1\n")


def project_is_stopped(harness: BoincHarness) -> None:
    submit(harness)
    (harness.project.root / "stop_sched").touch()


def validator_is_behind(harness: BoincHarness) -> None:
    submit(harness)
    harness.project.execute("update result set server_state=5, received_time=unix_timestamp()-99")
    harness.project.execute("update workunit set need_validate=1")


def no_hosts(harness: BoincHarness) -> None:
    submit(harness)
    harness.project.execute("delete from host")


def all_hosts_are_off(harness: BoincHarness) -> None:
    submit(harness)
    silence(harness)
    config = harness.project.root / "config.xml"  # so that the daemons are not suspected
    config.write_text(config.read_text().replace(f">{boinc_host_name()}</host>", ">other</host>"))


def holder_is_off(harness: BoincHarness) -> None:
    submit(harness)
    run_on(harness, [3], "vanish")
    silence(harness, "id=3")


def failed_while_one_is_off(harness: BoincHarness) -> None:
    submit(harness)
    run_on(harness, [1, 2], "error")
    silence(harness, "id=3")


def quorum_with_one_host(harness: BoincHarness, fate: str = "") -> None:
    harness.project.set_up(validator="bitwise")
    submit(harness, quorum=2)
    silence(harness, "id>1")
    if fate:
        run_on(harness, [1], fate)


def quorum_with_one_job_sent(harness: BoincHarness) -> None:
    quorum_with_one_host(harness)
    harness.project.execute("update result set server_state=4, hostid=1 limit 1")


def no_app_version(harness: BoincHarness) -> None:
    submit(harness)
    harness.project.execute("update app_version set deprecated=1")


def package_is_missing(harness: BoincHarness) -> None:
    submit(harness)
    harness.project.execute("update workunit set target_nresults=-1")


def too_little_disk(harness: BoincHarness) -> None:
    submit(harness, disk=50e9)
    harness.project.execute("update host set d_free=id*1e9")


def too_few_cores(harness: BoincHarness) -> None:
    submit(harness)
    harness.project.set_up(cores=8, force=True)
    harness.project.execute("update host set p_ncpus=4*(id-1)")
    silence(harness, "id=3")


def program_is_missing(harness: BoincHarness) -> None:
    submit(harness)
    run_on(harness, [1], "lacks xtb")


def other_batch_runs(harness: BoincHarness) -> None:
    submit(harness)
    harness.project.execute(
        "insert ignore into result (name, appid, server_state, hostid) select 'other', 9, 4, 1"
    )


def hosts_are_busy(harness: BoincHarness) -> None:
    submit(harness)
    harness.project.execute(
        "update result set server_state=4, hostid=1, sent_time=unix_timestamp() limit 1"
    )


def one_job_is_long(harness: BoincHarness) -> None:
    submit(harness)
    harness.world.fate = lambda name: "run" if name.startswith("pyb_1_0") else "vanish"
    harness.world.settle()
    harness.project.execute(f"update result set sent_time=sent_time-{5 * HOUR} where outcome=0")


GIVEN_UP = "gives such a job up after 10 minutes, once every other host has been silent for"
NOT_ANNOUNCED = ("busy", "software", "programs")  # the last two are reported when they arise
NOT_CALLED_PROJECT = ("busy", "host_off", "long_job", "programs")


@pytest.mark.parametrize(
    ("arrange", "cause", "pattern"),
    [
        (feeder_has_died, "project", r"^2 jobs wait: .*daemons .*\(down: feeder, .* bin/start$"),
        (project_is_stopped, "project", r"is stopped \(stop_sched is there\).* bin/start$"),
        (validator_is_behind, "project", "validator daemon has not processed them"),
        (no_hosts, "no_hosts", "no host is attached; .* boinccmd --project_attach http"),
        (all_hosts_are_off, "off", r"ada.*cyd.* at least 5 hours ago.*--project http\S+ update$"),
        (holder_is_off, "host_off", r"^2 jobs wait at an absent host: cyd\S+ was last seen 5 h"),
        (failed_while_one_is_off, "failed_everywhere", f"; cyd.* {GIVEN_UP} 10 minutes$"),
        (quorum_with_one_host, "quorum", r"^2 jobs wait: .* besides ada\S+; bob\S+, cyd\S+ were"),
        (quorum_with_one_job_sent, "quorum", f"^2 jobs wait: .*{GIVEN_UP} 7 days$"),
        (lambda harness: quorum_with_one_host(harness, "run"), "quorum", f"{GIVEN_UP} 7 days$"),
        (no_app_version, "software", "the project has no app version"),
        (package_is_missing, "software", "^2 jobs wait: held back for packages"),
        (too_little_disk, "disk", "the largest of 3 hosts has 3 GB; free some space"),
        (
            too_few_cores,
            "cores",
            r"8 cores; the largest of 2 connected hosts has 4; .*--cores 4; cyd\S+ was",
        ),
        (program_is_missing, "programs", r"^2 jobs wait: the program xtb is missing on ada"),
        (other_batch_runs, "other_members", "1 job of another batch is ahead"),
        (submit, "not_asking", "all 3 hosts are taking no work; .* pyboinc doctor --project"),
        (hosts_are_busy, "busy", "^1 job waits for a free core on 1 host$"),
        (one_job_is_long, "long_job", r"^job 1_1 has been on \S+ for 5 hours, .* output 1_1$"),
    ],
)
def test_all_views_give_the_same_reason(
    harness: BoincHarness, arrange: Callable[[BoincHarness], None], cause: str, pattern: str
) -> None:
    arrange(harness)
    reason, *others = agreed_reasons(harness.path, "--project", harness.project.root)
    assert reason["cause"] == (cause if cause in NOT_CALLED_PROJECT else "project")
    assert reason.get("detail", reason["cause"]) == cause
    assert [each["detail"] for each in others] == ["failed_everywhere"] * (cause == "programs")
    assert re.search(pattern, reason["text"]), reason
    backend = harness.backend
    while not backend._session.diagnoses._announcer._since:
        backend.wait(0.02)
    assert announced(backend.first_errors).count(reason["text"]) == (cause not in NOT_ANNOUNCED)


def causes(harness: BoincHarness) -> list[str]:
    return [getattr(reason, "detail", reason.cause) for reason in harness.backend.wait_reasons()]


def test_new_jobs_have_no_reason_to_wait(harness: BoincHarness) -> None:
    harness.call(2)
    harness.submit()
    assert causes(harness) == []
    harness.world.daemons()
    assert causes(harness) == []


def test_job_is_not_long_because_its_master_was_away(harness: BoincHarness) -> None:
    one_job_is_long(harness)
    harness.project.execute(f"update result set sent_time=sent_time-{HOUR} where outcome=1")
    assert causes(harness) == []


def test_daemons_without_pid_files_are_suspected_if_no_host_is_in_contact(
    harness: BoincHarness,
) -> None:
    submit(harness)
    silence(harness)
    assert causes(harness) == ["project", "off"]


def all_hosts_are_briefly_off(harness: BoincHarness) -> None:
    all_hosts_are_off(harness)
    harness.project.execute("update host set rpc_time=unix_timestamp()-1800")


@pytest.mark.parametrize(
    ("arrange", "seconds", "status"),
    [
        (no_hosts, 0, "note"),
        (no_hosts, HOUR, "FAIL"),
        (all_hosts_are_off, HOUR, "FAIL"),
        (all_hosts_are_briefly_off, HOUR, "note"),
        (holder_is_off, HOUR, "note"),
    ],
)
def test_doctor_fails_only_for_a_long_standstill_of_a_project(
    harness: BoincHarness, arrange, seconds: int, status: str
) -> None:
    arrange(harness)
    harness.project.execute(f"update result set create_time=create_time-{seconds}")
    of_project = run_cli("doctor", harness.path, "--project", harness.project.root)
    assert f"{status}  batch 1: 2 jobs wait" in of_project.output
    assert "note  batch 1: 2 jobs wait" in run_cli("doctor", harness.path, "--no-trial").output


def test_doctor_does_not_fail_for_a_batch_that_was_aborted(harness: BoincHarness) -> None:
    submit(harness)
    harness.project.execute(f"update batch set state={BatchState.ABORTED:d}")
    output = run_cli("doctor", harness.path, "--project", harness.project.root).output
    (line,) = (line for line in output.splitlines() if "retire the cancelled" in line)
    assert line.split()[0] == "note"


def test_status_reports_an_outage_of_the_database_once(harness: BoincHarness) -> None:
    submit(harness)
    harness.project.set_database_host(str(harness.path / "no.sock"))
    assert run_process("status", cwd=harness.path).stderr.count("does not answer") == 1


def test_running_jobs_are_those_that_fit_the_cores(harness: BoincHarness) -> None:
    submit(harness)
    harness.project.set_up(cores=2, force=True)
    harness.project.execute("update host set p_ncpus=3")
    run_on(harness, [1], "vanish")
    counts = harness.create_backend().counts()
    assert (counts.running, counts.queued) == (1, 1)


def test_scan_interval_is_capped_after_slow_query() -> None:
    """The master pauses 50 times as long as its query of the jobs took, but at most 30 seconds."""
    assert (watch._pause_after(0.1), watch._pause_after(8)) == (5, 30)
