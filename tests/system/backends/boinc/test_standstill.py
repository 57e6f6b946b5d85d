"""Jobs that wait at a real project while no computer gets any: why, and who must not cause it."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from boinc_project import mariadb
from boinc_project.pauses import shorten_pauses
from boinc_project.place import StandIn
from boinc_project.world import Feeder
from cli_apps import run_cli
from contract import BoincSide
from project_directory import cached_key

from pyboinc.app_versions import AppVersion, version_xml, write_version
from pyboinc.backends.boinc import standstill, stuck_jobs, watch
from pyboinc.backends.boinc.database import Database
from pyboinc.backends.boinc.project import Project

Make = Callable[..., BoincSide]


@pytest.fixture
def make(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Make]:
    """Makes batches whose masters lose patience at once; all are for one project."""
    mariadb.require()
    shorten_pauses(monkeypatch.setattr)
    monkeypatch.setattr(standstill, "REPORT_AFTER_SECONDS", 0.0)
    monkeypatch.setattr(standstill, "_POLL_SECONDS", 0.0)
    made: list[BoincSide] = []

    def make(*numbers: int, **how: Any) -> BoincSide:
        side = BoincSide(tmp_path / f"job{len(made)}", **how)
        made.append(side)
        side.call(*numbers)
        side.open()
        side.submit()
        side.world.daemons()
        return side

    yield make
    for side in made:
        side.close()
    StandIn.close_all()


def told(side: BoincSide, capsys: pytest.CaptureFixture[str], words: str) -> str:
    """Let a master wait until it says *words*; return the line."""
    end = time.monotonic() + 60
    said = ""
    while words not in said:
        assert time.monotonic() < end, said
        side.backend.wait(0.05)
        said += capsys.readouterr().err
    (line,) = [line for line in said.splitlines() if words in line]
    return line


def test_master_reports_why_no_job_is_sent(make: Make, capsys: pytest.CaptureFixture[str]) -> None:
    """Waiting: no computer, none that asked, all busy, a feeder without its flags, or else."""
    side = make(2)
    execute, config = side.project.execute, side.project.root / "config.xml"
    execute("update result set create_time=create_time-100")

    execute("update host set rpc_time=unix_timestamp()-200")
    line = told(side, capsys, "for work since the jobs were created (last request: 20")
    assert re.search(r"boinccmd --project http\S+ update$", line)

    execute("update host set rpc_time=unix_timestamp()")
    execute("insert ignore into result (name, server_state) select 'other', 4")
    told(side, capsys, "are busy with 1 other job")
    execute("delete from result where name='other'")

    text = config.read_text()
    feeder = "<daemons><daemon><cmd>feeder -d 3</cmd></daemon>"
    config.write_text(text.replace("<daemons>", feeder))
    line = told(side, capsys, "failed on every computer block the queue")
    assert line.endswith(f"must run: pyboinc setup {side.project.root}")
    config.write_text(text)
    told(side, capsys, f"pyboinc doctor --project {side.project.root}")

    execute("delete from host")
    line = told(side, capsys, "no computer is attached to the project")
    assert "boinccmd --project_attach http" in line
    side.backend.wait(0.3)
    assert "waiting to be sent" not in capsys.readouterr().err, "it is said once"


@pytest.mark.parametrize(("fate", "quorum"), [("error", 1), ("run", 2)])
def test_jobs_needing_another_host_are_reported(
    make: Make, capsys: pytest.CaptureFixture[str], fate: str, quorum: int
) -> None:
    """Waiting: the only host has had the job, which no daemon is to blame for, nor doctor fixes."""
    side = make()
    side.project.set_up(validator="bitwise")
    side.call(2, quorum=quorum)
    side.submit()
    side.world.hosts = side.world.hosts[:1]
    side.world.fate = lambda name: fate
    side.world.settle()
    side.project.execute("update result set create_time=create_time-100")
    side.project.execute("update host set rpc_time=unix_timestamp()")
    line = told(side, capsys, "jobs are waiting to be sent")
    assert "needs another one" in line and "given up after 10 minutes" in line
    side.project.execute("update result set create_time=create_time-900")
    found = run_cli("doctor", side.path, "--project", side.project.root).output
    assert re.search(r"note  batch \d+ has waited for 16 minutes.* needs another one", found)


def test_pending_retry_reports_that_no_host_asked_for_work(
    make: Make, capsys: pytest.CaptureFixture[str]
) -> None:
    """Waiting: the daemons have done their part."""
    side = make(2)
    side.world.hosts = side.world.hosts[:1]
    side.world.fate = lambda name: "error"
    side.world.settle()
    side.project.execute("update host set rpc_time=unix_timestamp()-200")
    assert "none has asked for work" in told(side, capsys, "jobs are waiting to be sent")


def test_recently_sent_jobs_are_not_reported_as_stalled(
    make: Make, capsys: pytest.CaptureFixture[str]
) -> None:
    """Waiting: a master counts running jobs now and then, and takes its own for nobody else's."""
    side = make(2, 3)
    capsys.readouterr()  # the stand-in has no app version
    side.project.execute("update result set server_state=4 limit 1")
    project = Project(side.project.root, "pyboinc")
    with closing(Database(project.login)) as database:
        reporter = standstill.StandstillReporter(database, project)
        reporter.check(1, is_moving=False)
        assert capsys.readouterr().err == ""
        side.project.execute("update result set server_state=2")
        reporter.check(1, is_moving=False)
        assert "jobs are waiting to be sent" in capsys.readouterr().err


def test_jobs_no_host_can_run_are_offered_last(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    """Waiting: any master sees to it, for that of such jobs may have ended."""
    monkeypatch.setattr(stuck_jobs, "_FEEDER_SLOTS", 1)
    bad = make(13, 13, max_errors=8)
    bad.world.hosts = bad.world.hosts[:2]
    bad.world.fate = lambda name: "error"
    bad.world.settle()
    bad.backend.close()
    good = make(2, 3)
    for _ in range(3):
        good.backend.wait(0.1)
    rows = good.project.select("select batch, random from result where server_state=2 order by id")
    last = 2**31 - 1
    assert [random == last for _, random in rows] == [True, True, False, False]


def test_doctor_reports_waiting_jobs(make: Make) -> None:
    """doctor --project: after ten minutes, with the reason."""
    side = make(2)
    assert "has waited" not in run_cli("doctor", side.path, "--project", side.project.root).output
    side.project.execute("update result set create_time=create_time-1000")
    side.project.execute("update host set rpc_time=unix_timestamp()")
    found = run_cli("doctor", side.path, "--project", side.project.root).output
    assert re.search(r"FAIL  batch \d+ has waited for 16 minutes, and none of its jobs", found)


def test_package_missing_on_hosts_is_reported_up_front(
    make: Make, capsys: pytest.CaptureFixture[str]
) -> None:
    """Packages: said before the first job fails, with the commands that bring it."""
    side = make(2)
    (side.path / "app_slave.py").write_text("import polars\n")
    linux = "x86_64-pc-linux-gnu"
    folder = side.project.root / f"apps/pyboinc/1.0/{linux}"
    made = AppVersion("pyboinc", "1.0", linux, cached_key("first"))
    write_version(made, side.project.root, {"version.xml": version_xml(made, "main")})
    assert folder.is_dir()
    side.project.execute(
        "insert into app_version (appid, version_num, platformid, plan_class) "
        "select 1, 100, id, '' from platform where name=%s",
        linux,
    )
    side.call(3)
    side.submit()
    line = capsys.readouterr().err
    assert "app_slave.py imports polars, which no app version of the project has" in line
    assert "pyboinc build --with polars --version 1.1, and then" in line
    assert run_cli("doctor", side.path, "--project", side.project.root).output.count("polars") == 2


@pytest.mark.parametrize("flags", ["", " --purge_stale 1 --random_order"])
def test_feeder_flags_keep_stuck_jobs_from_blocking_others(
    make: Make, flags: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Waiting: more jobs than the feeder offers failed on all hosts, and their master has ended.

    Another user's jobs are done, but not by a feeder without the flags that `setup` gives it.
    """
    monkeypatch.setattr(Feeder, "SLOTS", 5)
    monkeypatch.setattr(stuck_jobs, "_FEEDER_SLOTS", 5)
    bad = make(*range(6), max_errors=8)
    config = bad.project.root / "config.xml"
    given = " --purge_stale 1 --random_order"
    assert given in config.read_text()
    config.write_text(config.read_text().replace(given, flags))
    world = bad.world
    world.hosts = world.hosts[:3]
    world.fate = lambda name: "error" if name.startswith("pyb_1_") else "garbage"
    world.settle()
    bad.backend.close()
    good = make(2, 3)
    for _ in range(10):
        good.backend.wait(0.05)
        world.step()
    done = good.project.select("select count(*) from workunit where canonical_resultid<>0")
    assert done == [(2 if flags else 0,)]


def test_scan_interval_is_capped_after_slow_query() -> None:
    """Counting: a fiftieth of the time, but not minutes later because one look took 8 s."""
    now = time.monotonic()
    assert watch._next_scan_time(now - 0.1) - now > 4
    assert watch._next_scan_time(now - 8) - now < 31
