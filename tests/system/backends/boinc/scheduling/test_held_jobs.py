"""Tests that jobs wait, instead of failing, if they import a package that no app version has.

Such jobs are *held*: they get no instances until they are *released*.  A host's own Python may have
the package, so the master sends one copy of a job as a *trial*, and releases the jobs if the trial
gets past its imports.

Such a trial is unrelated to the local trials of a pool.  The harness is a stand-in for a BOINC
project with a real database: its ``world`` plays the daemons and the hosts.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import pytest
from servers.contract import BoincHarness

from pyboinc import codec
from pyboinc.backends.boinc.batch_registration import BatchRegistration
from pyboinc.backends.boinc.scheduling import held_jobs
from pyboinc.shipping.app_versions import AppVersion, version_xml, write_version
from pyboinc.slave.boinc_api import EXIT_STATUS_PREFIX

SubmitBatch = Callable[..., BoincHarness]


LINUX = "x86_64-pc-linux-gnu"


def add_version(harness: BoincHarness, number: str, *modules: str, platform: str = LINUX) -> None:
    """Add an app version that bundles *modules*; without any, it uses the host's own Python."""
    key = (harness.project.pyboinc_folder / "public_key").read_text()
    version = AppVersion("pyboinc", number, platform, key)
    main = version.name if modules else f"{version.name}_python3"
    xml = version_xml(version, main, (), [f"{module}/__init__.py" for module in modules], modules)
    write_version(version, harness.path / number, {main: b"", "version.xml": xml})
    harness.project.set_up(apps=harness.path / number)


def raise_missing_polars(data: bytes) -> bytes:
    raise ModuleNotFoundError("No module named 'polars'")


def submit_two_jobs(
    submit_batch: SubmitBatch, slave: str = "import polars\n", **settings: Any
) -> BoincHarness:
    """Submit two jobs to a project whose only app version uses the host's own Python."""
    harness = submit_batch(**settings)
    add_version(harness, "1.0")
    (harness.path / "app_slave.py").write_text(slave)
    harness.call(2, 3)
    harness.submit()
    return harness


def count_instances(harness: BoincHarness) -> int:
    """Run the daemons, and return the number of instances that are not trials."""
    harness.world.daemons()
    return len(harness.project.select("select id from result where name not like '%trial%'"))


@pytest.mark.parametrize("is_restarted", [False, True])
def test_jobs_are_held_until_a_version_has_the_package(
    submit_batch: SubmitBatch, capsys: pytest.CaptureFixture[str], is_restarted: bool
) -> None:
    harness = submit_two_jobs(submit_batch)
    harness.world.compute = raise_missing_polars
    harness.world.settle()
    harness.backend.wait(0.2)
    assert (count_instances(harness), harness.outcomes()) == (0, {})
    assert harness.backend.counts().queued == 2
    stderr = capsys.readouterr().err
    assert stderr.count("imports polars, which no app version of the project has") == 1
    assert "its jobs are held back" in stderr

    add_version(harness, "1.1", "polars")
    harness.world.compute = lambda data: codec.encode(1)
    if is_restarted:
        harness.backend.close()
        harness.open()
        harness.submit()
    harness.wait_for_outcomes(2)

    assert harness.outcomes() == {"0.out": 1, "1.out": 1}
    assert count_instances(harness) == 2


@pytest.mark.parametrize("unfinished", ["registration", "feeder"])
def test_jobs_stay_held_while_the_new_versions_are_being_installed(
    submit_batch: SubmitBatch, monkeypatch: pytest.MonkeyPatch, unfinished: str
) -> None:
    """*unfinished* is what the installation still waits for.  The master waits a limited time.

    With "registration", one platform still has a version without the package.  With "feeder",
    BOINC's feeder daemon has not read the new versions yet.
    """
    harness = submit_two_jobs(submit_batch)
    add_version(harness, "1.0", platform="i686-pc-linux-gnu")
    # This deprecates the other platform's version, and creates the file reread_db, which asks
    # BOINC's feeder daemon to read the versions again.
    add_version(harness, "1.1", "polars")
    if unfinished == "registration":
        harness.project.execute("update app_version set deprecated=0")
        (harness.project.root / "reread_db").unlink()
    harness.submit()
    assert count_instances(harness) == 0
    monkeypatch.setattr(held_jobs, "MAX_INSTALL_SECONDS", 0.0)
    harness.submit()
    assert count_instances(harness) == 2


def test_jobs_are_released_if_the_hosts_own_python_has_the_package(
    submit_batch: SubmitBatch,
) -> None:
    harness = submit_two_jobs(submit_batch)
    harness.wait_for_outcomes(2)
    assert harness.outcomes() == {"0.out": 1, "1.out": 1}


def test_jobs_are_released_without_waiting_for_the_end_of_a_long_trial(
    submit_batch: SubmitBatch,
) -> None:
    harness = submit_two_jobs(submit_batch)
    harness.world.fate = lambda name: "vanish" if "trial" in name else "run"
    harness.world.settle()
    # After 300 s on a host, a trial is assumed to have got past its imports.
    harness.project.execute("update result set sent_time=sent_time-400")
    harness.wait_for_outcomes(2)
    # The error mask 16 means that the trial was cancelled.
    assert harness.project.select("select error_mask from workunit where name like '%trial%'") == [
        (16,)
    ]


@pytest.mark.parametrize(
    ("exit_status", "stderr", "is_released"),
    [
        (11, "<message>process got signal 11</message>", True),
        (198, "<message>working set size exceeds the limit</message>", True),
        (0, f"<stderr_txt>\n{EXIT_STATUS_PREFIX} 3\n</stderr_txt>", True),
        (0, f"<stderr_txt>ModuleNotFoundError\n{EXIT_STATUS_PREFIX} 1\n</stderr_txt>", False),
        (1, "<stderr_txt>pyboinc: there is no python3 on this computer</stderr_txt>", False),
        (-186, "<message>download error</message>", False),
    ],
)
def test_trial_that_fails_without_a_traceback_releases_the_jobs_if_the_slave_ran(
    submit_batch: SubmitBatch, exit_status: int, stderr: str, is_released: bool
) -> None:
    harness = submit_two_jobs(submit_batch)
    harness.world.fate = lambda name: "crash"
    harness.world.settle()
    harness.project.execute("update result set exit_status=%s, stderr_out=%s", exit_status, stderr)
    harness.submit()
    assert count_instances(harness) == 2 * is_released


def test_user_is_told_if_there_is_no_trial(
    submit_batch: SubmitBatch, capsys: pytest.CaptureFixture[str]
) -> None:
    harness = submit_two_jobs(submit_batch)
    (harness.project.root / "bin/create_work").write_text("#!/bin/sh\necho broken >&2; exit 1\n")
    harness.open()
    harness.submit()
    assert "could not create a test job (status 1: broken)" in capsys.readouterr().err


def test_release_is_not_undone_by_a_transitioner_that_has_read_the_held_job(
    submit_batch: SubmitBatch, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The transitioner, BOINC's daemon that creates instances, must see the released job.

    If it read the job while that was held, it postpones its next look by ten days, unless
    ``transition_time`` has changed meanwhile.  So a release must change that time, even within the
    second in which the job was created.
    """
    harness = submit_two_jobs(submit_batch)
    add_version(harness, "1.1", "polars")
    now = int(time.time())
    monkeypatch.setattr(held_jobs.time, "time", lambda: now)
    harness.project.execute("update workunit set transition_time=%s", now)  # just created
    harness.submit()
    postpone = "update workunit set transition_time=transition_time+864000 where transition_time=%s"
    harness.project.execute(postpone, now)
    assert count_instances(harness) == 2


def test_restarted_master_still_reports_the_imports_of_jobs_that_are_not_held(
    submit_batch: SubmitBatch, capsys: pytest.CaptureFixture[str]
) -> None:
    harness = submit_two_jobs(submit_batch, "def plot():\n    import polars\n")
    assert capsys.readouterr().err.count("imports polars") == 1
    harness.open()
    harness.submit()
    registration = BatchRegistration.from_bytes(
        (harness.project.pyboinc_folder / "batches/1").read_bytes()
    )
    assert list(registration.imports) == ["polars"]  # for `pyboinc doctor`
    harness.call(4)
    harness.submit()
    assert capsys.readouterr().err.count("imports polars") == 1


@pytest.mark.parametrize(
    "slave",
    [
        "try:\n    import polars\nexcept ImportError:\n    pass\n",
        "def plot():\n    import polars\n",
    ],
)
def test_import_that_may_never_run_holds_nothing(
    submit_batch: SubmitBatch, capsys: pytest.CaptureFixture[str], slave: str
) -> None:
    assert count_instances(submit_two_jobs(submit_batch, slave)) == 2
    assert "jobs that need it fail" in capsys.readouterr().err


def test_import_in_a_module_of_the_slave_holds_the_jobs(submit_batch: SubmitBatch) -> None:
    harness = submit_batch()
    add_version(harness, "1.0")
    (harness.path / "helper.py").write_text("from polars import col\n")
    (harness.path / "app_slave.py").write_text("import helper\n")
    harness.call(2)
    harness.submit()
    assert count_instances(harness) == 0


def test_new_quorum_leaves_jobs_held_and_cancel_ends_them(submit_batch: SubmitBatch) -> None:
    harness = submit_two_jobs(submit_batch)
    harness.project.set_up(validator="bitwise")
    harness.directory.run_record.limits["quorum"] = 2
    harness.open()
    harness.submit()
    assert count_instances(harness) == 0
    assert harness.backend.cancel() == 2
    assert harness.project.select("select id from workunit where error_mask=0") == []
