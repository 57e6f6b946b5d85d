"""Tests the backend ``boinc`` against a stand-in project, mostly with failures and interference.

A harness (see ``tests/support/servers/contract.py``) takes the place of the master.
``harness.project`` is the project's directory and database, and ``harness.world`` runs its daemons
and hosts.  ``world.fate`` decides what a host does with each instance: for example, "vanish" means
that it never reports back.  ``world.daemons()`` and ``world.volunteers()`` let the daemons or the
hosts act once, and ``world.settle()`` lets both act until nothing changes.

The slave squares its input, and raises for 13.  Job 0 of batch 1 has the workunit ``pyb_1_0``, or
``pyb_1_0_1`` once it has been reissued.  BOINC *purges* a finished job by deleting its rows.

The SQL uses BOINC's numbers.  ``error_mask`` is 2 for too many errors, 8 for too many instances,
and 16 for cancelled.  A ``transition_time`` of 2147483647 means that no daemon will look at the
workunit again.  The table ``result`` has a row for each instance; ``validate_state`` 2 means that
its output is invalid.

The *assimilator's log* is ``pyboinc/failed/BATCH``, in which it lists the workunits that have no
output.  A batch is *retired* when it has ended and its files may be deleted.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import stat
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from hashlib import md5
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import pytest
from boinc_project import mariadb
from boinc_project.connection import DatabaseProxy
from boinc_project.masters import BoincWorkdir
from boinc_project.pauses import shorten_pauses
from boinc_project.place import PASSWORD, StandIn
from boinc_project.world import World
from runs.cli_apps import run_cli
from servers.contract import BoincHarness

from pyboinc import config
from pyboinc.backends import Counts, Failure
from pyboinc.backends.boinc import backend as boinc_backend
from pyboinc.backends.boinc import batch_rows, database, watch
from pyboinc.backends.boinc.backend import BoincBackend
from pyboinc.backends.boinc.batch_rows import BatchState
from pyboinc.backends.boinc.batch_table import create_batch
from pyboinc.backends.boinc.checks.permissions import explain_access_denied, user_name
from pyboinc.backends.boinc.create_work import JobShape, input_template, template_path
from pyboinc.backends.boinc.database import Database
from pyboinc.backends.boinc.files.archives import NotSigned
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.setup import validate
from pyboinc.config.limits import Limits
from pyboinc.errors import BackendError, CheckpointMismatch, ConfigurationError
from pyboinc.jobs.backend_api.attempts import is_program_at_fault
from pyboinc.jobs.backend_api.pace import counts_text
from pyboinc.jobs.jobdir import ERROR, OUTPUT
from pyboinc.master.outcome_handling import attempts_for_handler
from pyboinc.master.reporting.failures_text import failures_before_success
from pyboinc.master.resuming.uncalled import reissue_reruns
from pyboinc.utils.filesystem import disk

CreateHarness = Callable[..., BoincHarness]


@pytest.fixture
def create_harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[CreateHarness]:
    """Returns a function that creates a harness, with one call for each number that it is given.

    All harnesses of a test share one project.
    """
    mariadb.require()
    shorten_pauses(monkeypatch.setattr)
    harnesses: list[BoincHarness] = []

    def create(*numbers: int, name: str = "", **settings: Any) -> BoincHarness:
        harnesses.append(BoincHarness(tmp_path / (name or f"job{len(harnesses)}"), **settings))
        harnesses[-1].call(*numbers)
        harnesses[-1].world.compute = square
        return harnesses[-1]

    yield create
    for harness in harnesses:
        harness.close()
    StandIn.close_all()


def square(data: bytes) -> bytes:
    """Compute the slave's encoded output without starting a slave."""
    from pyboinc import codec
    from pyboinc.shipping.validation.user_classes import UserClasses

    number: Any = UserClasses(Path()).call_with_registry(
        lambda registry: codec.decode(data, registry)
    )
    if number == 13:
        raise ValueError("unlucky")
    return codec.encode(number**2)


# The project's configuration and permissions.


def test_the_project_is_found_through_its_config(create_harness: CreateHarness) -> None:
    harness = create_harness(1)
    project = Project(harness.project.root, "pyboinc")
    assert project.download_folder == harness.project.root / "download"
    assert project.fanout == 16
    assert database._address_arguments("db.example.org") == {"host": "db.example.org"}
    assert database._address_arguments("db.example.org:3307") == {
        "host": "db.example.org",
        "port": 3307,
    }
    assert database._address_arguments("/run/sock")["unix_socket"] == "/run/sock"


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda text: "", "can not be read: no element found"),
        (lambda text: text.replace("config>", "konfig>"), "has no <config>"),
        (lambda text: re.sub("<db_user>.*</db_user>", "", text), "has no <db_user>"),
        (lambda text: text.replace("fanout>16<", "fanout>many<"), "'many', not a whole number"),
    ],
)
def test_invalid_config_is_reported_with_path(
    create_harness: CreateHarness, change: Callable[[str], str], message: str
) -> None:
    harness = create_harness(1)
    path = harness.project.root / "config.xml"
    path.write_text(change(path.read_text()))
    with pytest.raises(ConfigurationError, match=rf"config\.xml.*{message}"):
        Project(harness.project.root, "pyboinc")


def test_unprepared_project_error_suggests_setup(create_harness: CreateHarness) -> None:
    harness = create_harness(1)
    for name in ("templates/pyboinc_out", "pyboinc/batches", "pyboinc"):
        os.rename(harness.project.root / name, harness.project.root / "gone")
        with pytest.raises(ConfigurationError, match="must run: pyboinc setup"):
            harness.open()
        os.rename(harness.project.root / "gone", harness.project.root / name)
    program = harness.project.root / "bin/create_work"
    program.chmod(0o644)
    with pytest.raises(ConfigurationError, match="create_work can not be run: .* chmod ") as caught:
        harness.open()
    subprocess.run(str(caught.value).partition("to allow it: ")[2], shell=True, check=True)
    harness.open()
    program.unlink()
    with pytest.raises(ConfigurationError, match="create_work can not be run: .*tools/upgrade"):
        harness.open()


def test_user_outside_project_group_is_shown_fix(
    create_harness: CreateHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = create_harness(1)
    monkeypatch.setattr(os, "geteuid", lambda: 54321)
    monkeypatch.setattr(os, "getegid", lambda: 54321)
    monkeypatch.setattr(os, "getgroups", lambda: [54321])
    message = explain_access_denied(harness.project.root / "download", harness.project.root)
    assert re.search(r"54321 is neither \S+, who owns .*: usermod -a -G \S+ 54321", message)
    monkeypatch.setattr(os, "getgroups", lambda: [harness.project.root.stat().st_gid])
    assert "chmod g+rwX" in explain_access_denied(
        harness.project.root / "download", harness.project.root
    )


def test_inaccessible_home_directory_error_suggests_chmod(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Debian makes home directories private, including that of the project's owner."""
    home = tmp_path / "boincadm"
    monkeypatch.setattr(os, "access", lambda path, right: Path(path) != home)

    def deny_access(self: Path) -> bytes:
        raise PermissionError(self)

    monkeypatch.setattr(Path, "read_bytes", deny_access)
    with pytest.raises(ConfigurationError, match=rf"may not enter .*: chmod go\+x {home}"):
        Project(home / "projects/test", "pyboinc")


def test_new_directory_is_group_writable_for_assimilator(
    create_harness: CreateHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The project belongs to another user, who must also be able to enter all parents of new/."""
    harness = create_harness(1)
    if os.geteuid():
        group = os.getgid()
        monkeypatch.setattr(
            Path, "stat", fake_stat_with_owner(harness.project.root, os.getuid() + 1, group)
        )
    else:
        os.chown(harness.project.root, 54321, 54322)
    harness.directory.new.chmod(0o755)
    harness.path.chmod(0o700)
    ancestors = [*reversed(harness.path.parents), harness.path]
    for private_directory in [path for path in ancestors if not path.stat().st_mode & 0o11]:
        with pytest.raises(
            ConfigurationError, match=r"can not get to .*new: it may not enter .*; "
        ) as caught:
            harness.open()
        command = str(caught.value).partition("; run: ")[2]
        assert re.fullmatch(rf"chmod [go]\+x {re.escape(str(private_directory))}", command)
        subprocess.run(command, shell=True, check=True)
    harness.open()
    assert stat.S_IMODE(harness.directory.new.stat().st_mode) == 0o2775
    assert harness.directory.new.stat().st_gid == harness.project.root.stat().st_gid


def fake_stat_with_owner(path: Path, user: int, group: int) -> Any:
    """Return a replacement for ``Path.stat`` that reports this owner and group for *path*."""
    real_stat = Path.stat

    def fake_stat(self: Path, **options: Any) -> os.stat_result:
        status = real_stat(self, **options)
        if self != path:
            return status
        return os.stat_result((*status[:4], user, group, *status[6:]))

    return fake_stat


def test_unknown_app_or_user_is_reported(create_harness: CreateHarness) -> None:
    with pytest.raises(ConfigurationError, match=r"templates/stars_out, which jobs of the app"):
        create_harness(1, app="stars").open()
    harness = create_harness(1, batch_user="eve@example.org")
    with pytest.raises(ConfigurationError, match=r"no user 'eve@example\.org'; pass"):
        harness.open()
    (harness.project.root / "templates/stars_out").write_text("")
    with pytest.raises(ConfigurationError, match="no application 'stars'"):
        create_harness(1, app="stars").open()


@pytest.mark.parametrize(("user", "user_id"), [(None, 0), ("bob@example.org", 4), ("4", 4)])
def test_batch_owner_is_named_user_or_nobody(
    create_harness: CreateHarness, user: str | None, user_id: int
) -> None:
    harness = create_harness(1, batch_user=user)
    harness.open()
    row = harness.project.batch()
    assert (row["user_id"], row["app_id"], row["state"]) == (user_id, 1, BatchState.INIT)
    assert row["name"] == "pyboinc-job0"
    assert row["description"] == f"m.py in {harness.path}"


@pytest.mark.parametrize(("charset", "expected"), [("latin1", "é ?"), ("utf8mb3", "é ж?")])
def test_non_ascii_directory_name_fits_table_charset(
    create_harness: CreateHarness, charset: str, expected: str
) -> None:
    project = create_harness(1).project
    project.execute(f"alter table batch convert to character set {charset}")
    connection = Database(Project(project.root, "pyboinc").login)
    batch_id = create_batch(connection, "x", "pyboinc", None, "é ж\N{SNAKE}")
    ((description,),) = project.select("select description from batch where id=%s", batch_id)
    assert description.startswith(expected)


@pytest.mark.parametrize("column", ["name", "email_addr"])
def test_batch_owner_matches_login_only_with_submit_permission(
    create_harness: CreateHarness, column: str
) -> None:
    """Without ``--batch-user``, a batch belongs to the account named like the user's Unix login.

    That account must be allowed to submit jobs, which a row in ``user_submit`` says.
    """
    harness = create_harness(1)
    login = user_name(os.geteuid()) + "@example.org" * (column != "name")
    harness.project.execute(f"update user set {column}=%s where id=4", login)
    harness.open()
    assert harness.project.batch()["user_id"] == 0, "anybody can register by any name"
    harness.project.execute("insert into user_submit values (0, 4, 0, 0)")
    other = create_harness(1)
    other.open()
    assert harness.project.batch()["user_id"] == 4


def test_progress_counts_validated_job_as_done(create_harness: CreateHarness) -> None:
    """The display shows such a job as done before the assimilator has delivered its output.

    The master must not count it as done yet, or it would consider the output lost.  So the job
    counts as ``arriving``, which ``as_known()`` turns into done for the display.
    """
    harness = create_harness(2, 3)
    harness.open()
    harness.submit()
    harness.world.assimilator_stop_reason = "somebody has stopped it"
    harness.world.settle()
    while not harness.backend.counts().arriving:
        harness.backend.wait(0.1)
    counts = harness.backend.counts()
    assert (counts.total, counts.done, counts.arriving, counts.queued) == (2, 0, 2, 2)
    assert counts_text(counts.as_known(), 0) == "0 of 2 handled: 2 done, 0 failed, 0 retries"
    harness.world.assimilator_stop_reason = ""
    harness.wait_for_outcomes(2)
    harness.wait_until_finished()
    assert harness.backend.counts() == Counts(2, done=2)


def test_job_handled_since_last_count_is_counted_once(create_harness: CreateHarness) -> None:
    """A master may handle an outcome before it next counts the jobs in the database."""
    harness = create_harness(2, 3)
    harness.open()
    harness.submit()
    harness.world.assimilator_stop_reason = "somebody has stopped it"
    harness.world.settle()
    harness.call(4, 5, 6)
    harness.submit()
    assert harness.backend.counts().as_known() == Counts(5, queued=3, done=2)
    harness.directory.journal.add_handled(0, OUTPUT, 5)
    assert harness.backend.counts().as_known() == Counts(5, queued=3, done=2)
    harness.directory.journal.add_handled(2, ERROR, 5)
    assert harness.backend.counts().as_known() == Counts(5, queued=2, done=2, failed=1)


# The database.


def test_master_survives_database_restart(create_harness: CreateHarness) -> None:
    harness = create_harness(2, 3)
    proxy = DatabaseProxy(mariadb.socket())
    harness.project.set_database_host(proxy.path)
    try:
        harness.open()
        proxy.cut()
        proxy.repair()
        harness.submit()
        proxy.cut()
        harness.backend.wait(0.1)
        harness.backend.wait(0.1)
        assert harness.backend.counts().total == 2
        proxy.repair()
        harness.wait_for_outcomes(2)
        harness.wait_until_finished()
        assert harness.backend.counts().done == 2
    finally:
        harness.backend.close()
        proxy.close()


def test_master_gives_up_on_database_after_timeout(
    create_harness: CreateHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = create_harness(2, project_timeout=0.05)
    proxy = DatabaseProxy(mariadb.socket())
    harness.project.set_database_host(proxy.path)
    harness.open()
    proxy.cut()
    with pytest.raises(BackendError, match="does not answer: .*; nothing is lost: run the same"):
        harness.submit()
    with pytest.raises(BackendError, match="does not answer"):
        wait_repeatedly(harness.backend)


def test_database_outage_is_reported_once(
    create_harness: CreateHarness,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(database, "_WARN_AFTER_SECONDS", 0.0)
    harness = create_harness(2)
    proxy = DatabaseProxy(mariadb.socket())
    harness.project.set_database_host(proxy.path)
    harness.open()
    harness.submit()
    proxy.cut()
    for _ in range(3):
        harness.backend.wait(0.1)
    stderr = capsys.readouterr().err
    assert stderr.count("database does not answer (") == 1
    assert "correct db_host in the project's config.xml" in stderr
    proxy.repair()
    harness.backend.wait(0.1)
    assert "answers again" in capsys.readouterr().err
    proxy.cut()
    harness.backend.wait(0.1)
    backend: Any = harness.backend
    backend._database._unavailable_since -= 7 * 86400.0  # it still waits after a week
    harness.backend.wait(0.1)
    harness.backend.close()
    (harness.path / "pyboinc.toml").write_text(f'project_dir = "{harness.project.root}"')
    status = run_cli("status", harness.path)
    assert "0 of 1 handled: 0 done, 0 failed, 0 running, 1 queued" in status.stdout
    assert "does not answer" in status.stderr
    assert "showing only what is in the job directory" in status.stderr


def test_fresh_keeps_batch_if_new_one_cannot_start(tmp_path: Path) -> None:
    mariadb.require()
    project = StandIn(tmp_path / "project")
    workdir = BoincWorkdir(tmp_path / "job", project)
    config = project.root / "config.xml"
    text = config.read_text()
    try:
        with closing(World(project)) as world, world.at_work():
            assert workdir.run().code == 0
            run = workdir.run("--fresh", "--batch-user=eve@example.org")
            assert run.code in (2, 3) and "has no user 'eve@example.org'" in run.stderr, run
            config.write_text(text.replace(PASSWORD, "wrong"))
            run = workdir.run("--fresh")
            assert run.code in (2, 3) and "correct db_host, db_name, db_user or" in run.stderr, run
            config.write_text(text)
            assert not (workdir / ".pyboinc/previous").exists()
            assert "a new run\npyboinc: 4 of 4 handled" in workdir.run().stderr
    finally:
        project.close()


def test_non_utf8_job_directory_name_is_supported(
    create_harness: CreateHarness, tmp_path: Path
) -> None:
    harness = create_harness(2, name=os.fsdecode(b"caf\xe9"))
    harness.token = "a token"
    harness.open()
    harness.submit()
    harness.wait_for_outcomes(1)
    assert harness.outcomes() == {"0.out": 4}


def test_last_trickle_returns_latest_message_of_batch(create_harness: CreateHarness) -> None:
    harness = create_harness(2, 3)
    harness.open()
    harness.submit()
    backend: Any = harness.backend
    assert backend.last_trickle() is None
    for name, text in (("pyb_1_0_0", "first"), ("pyb_1_1_0", "2 &lt; 3"), ("pyb_17_0_0", "other")):
        xml = f"      <result_name>{name}</result_name>\n      <time>1797000000</time>\n{text}\n\n"
        harness.project.execute(
            "insert into msg_from_host values (0, 1, 1, 'progress', 0, %s)", xml
        )
    assert backend.last_trickle() == ("1_1_0", 1797000000.0, "2 < 3")


def test_status_counts_undelivered_result_as_done(create_harness: CreateHarness) -> None:
    harness = create_harness(2, 3)
    harness.open()
    harness.submit()
    harness.world.assimilator_stop_reason = "for a while"
    harness.world.settle()
    (harness.path / "pyboinc.toml").write_text(f'project_dir = "{harness.project.root}"')
    assert "0 of 2 handled: 2 done, 0 failed" in run_cli("status", harness.path).stdout
    assert harness.backend.counts().done == 0


def wait_repeatedly(backend: BoincBackend) -> None:
    """Call ``wait`` many times, like a master whose outcomes do not arrive."""
    for _ in range(1000):
        backend.wait(0.05)


def test_wrong_password_fails_fast_and_is_not_shown(create_harness: CreateHarness) -> None:
    harness = create_harness(2)
    config_xml = harness.project.root / "config.xml"
    config_xml.write_text(config_xml.read_text().replace(PASSWORD, "wrong password"))
    with pytest.raises(BackendError, match=r"denies access to test_.*: Access denied") as caught:
        harness.open()
    assert "wrong password" not in f"{caught.value} {caught.value.__cause__!r}"
    assert "wrong password" not in repr(Project(harness.project.root, "pyboinc").login)
    config_xml.write_text(config_xml.read_text().replace("wrong password", PASSWORD))
    with pytest.raises(BackendError, match="rejected a query: .*syntax"):
        Database(Project(harness.project.root, "pyboinc").login).execute("selekt 1")


def test_full_database_is_reported(create_harness: CreateHarness) -> None:
    full = Database(Project(create_harness(2).project.root, "pyboinc").login)
    full.execute("set max_heap_table_size=16384")
    full.execute("create table small (text char(250)) engine=memory")
    with closing(full), pytest.raises(BackendError, match="is full: .*; free some space"):
        full.execute(
            "insert into small with recursive n as "
            "(select 1 as i union all select i+1 from n where i<900) select i from n"
        )


@pytest.mark.parametrize(
    ("encoding", "password"),
    [("utf-8", "pässwort"), ("utf-8", "пароль"), ("iso-8859-1", "pässwort"), ("gb2312", "密码")],
)
def test_non_ascii_password_is_sent_as_config_bytes(
    create_harness: CreateHarness, encoding: str, password: str
) -> None:
    harness = create_harness(1)
    path = harness.project.root / "config.xml"
    text = path.read_text().replace(PASSWORD, password)
    head = f'<?xml version="1.0" encoding="{encoding}"?>\n'
    path.write_bytes((head + text[text.index("<boinc>") :]).encode(encoding))
    login = Project(harness.project.root, "pyboinc").login
    with closing(mariadb.connect()) as administrator, administrator.cursor() as cursor:
        cursor.execute(
            b"alter user '%s'@'localhost' identified by '%s'"
            % (login.user.encode(), password.encode(encoding))
        )
    assert Database(login).execute("select 7") == [(7,)]


def test_waiting_master_limits_query_rate(
    create_harness: CreateHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a fake clock: one cheap query a second, and counting for at most 2 % of the time."""
    harness = create_harness(2, 3)
    harness.open()
    harness.submit()
    clock = [1000.0]
    queries = []
    execute = Database._run_once

    def record_query(self: Database, query: str, values: object) -> Any:
        queries.append((clock[0], query.split()[1]))
        clock[0] += 0.1 if "count" in query or "sum(" in query else 0.0
        return execute(self, query, values)

    monkeypatch.setattr(Database, "_run_once", record_query)
    monkeypatch.setattr(watch, "POLL_SECONDS", 1.0)
    monkeypatch.setattr(watch, "MAX_PAUSE_SECONDS", 30.0)
    monkeypatch.setattr(watch.time, "monotonic", lambda: clock[0])
    backend: Any = harness.backend
    while clock[0] < 1100.0:
        backend._session.watcher.poll(2)
        clock[0] += 0.25
    state_queries = [when for when, first_column in queries if first_column == "state"]
    count_queries = [when for when, first_column in queries if first_column != "state"]
    assert 80 <= len(state_queries) <= 101
    assert 0 < len(count_queries) * 0.1 <= 0.02 * 100 + 0.1


# Files in the download directory, and input templates.


def test_files_are_staged_where_clients_expect_them(create_harness: CreateHarness) -> None:
    mask = os.umask(0o077)
    try:
        harness = create_harness(2)
        harness.open()
        harness.submit()
    finally:
        os.umask(mask)
    download = harness.project.root / "download"
    (path,) = download.rglob("pyb_1_0_*.in")
    name = path.name
    assert path == harness.world.download(name)
    data = path.read_bytes()
    assert path.with_name(f"{name}.md5").read_bytes() == (
        f"{md5(data).hexdigest()} {len(data)}\n".encode()
    )
    assert path.with_name(f"{name}.md5").stat().st_mtime >= path.stat().st_mtime
    files = [file for file in download.rglob("*") if file.is_file()]
    assert {stat.S_IMODE(file.stat().st_mode) for file in files} == {0o664}
    assert stat.S_IMODE(path.parent.stat().st_mode) == 0o2775
    assert [file.name for file in files if file.name.startswith(".")] == []
    assert not [file.name for file in files if "nodelete" in file.name]


def test_template_states_every_limit_explicitly(create_harness: CreateHarness) -> None:
    text = input_template(
        JobShape(Limits(delay_bound=0.5, memory=1e8, fpops=1e10, quorum=2, max_errors=3))
    )
    limits = dict(re.findall(r"<(\w+)>([^<]+)</\1>", text.split("<workunit>")[1]))
    assert limits["delay_bound"] == "1"
    assert (limits["min_quorum"], limits["target_nresults"]) == ("2", "2")
    assert (limits["max_error_results"], limits["max_total_results"]) == ("3", "15")
    assert (limits["rsc_fpops_est"], limits["rsc_fpops_bound"]) == ("1e+10", "1e+15")
    assert "<file_info/>" not in text
    assert "<sticky_lifetime>172800</sticky_lifetime>" in text
    assert template_path("pyboinc", text) != template_path(
        "pyboinc", input_template(JobShape(Limits()))
    )
    harness = create_harness()
    harness.call(1)
    harness.call(2, priority=5)
    harness.call(3, max_errors=4)
    harness.open()
    harness.submit()
    rows = harness.project.select("select priority, max_error_results from workunit order by id")
    assert sorted(rows) == [(0, 1), (0, 4), (5, 1)]
    assert len(list((harness.project.root / "templates").glob("pyboinc_*_in"))) == 2


# BOINC's program create_work.


def replace_create_work(harness: BoincHarness, text: str) -> None:
    """Replace the project's create_work with a shell script that runs *text*."""
    path = harness.project.root / "bin/create_work"
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


def test_job_that_a_killed_master_reissues_late_is_replaced_after_another_edit(
    create_harness: CreateHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The slave is edited twice, and the master of the first edit is killed while it reissues.

    Its workunit ``pyb_1_0_1`` appears only after the next master has started.  That master must
    still cancel it, and create ``pyb_1_0_2`` with the second edit.
    """
    harness = create_harness(2)
    killed = harness.open()
    harness.submit()
    original = harness.pack()
    slave = harness.path / "app_slave.py"
    slave.write_text("# first edit\n")
    killed.use_archives({original: harness.pack()})

    # The killed master's create_work finishes only while the next master is waiting for it.
    monkeypatch.setattr(boinc_backend, "wait_for_create_work", lambda _: killed.submit(0, 1))
    harness.open()
    slave.write_text("# second edit\n")
    harness.use_archive("app_slave.py", harness.pack())
    harness.submit()

    assert harness.project.select("select name from workunit where error_mask=0") == [
        ("pyb_1_0_2",)
    ]


def test_create_work_exit_0_without_jobs_is_error(create_harness: CreateHarness) -> None:
    harness = create_harness(2, 3)
    harness.open()
    replace_create_work(harness, "cat > /dev/null; echo 'can not read result template' >&2; exit 0")
    with pytest.raises(
        BackendError, match=r"failed to create 2 of .*status 0: can not read result"
    ):
        harness.submit()
    assert harness.project.batch()["state"] == BatchState.INIT
    replace_create_work(harness, "exit 7")
    with pytest.raises(BackendError, match=r"failed to create 2 of .*status 7: no error message"):
        harness.submit()
    (harness.project.root / "bin/create_work").unlink()
    with pytest.raises(BackendError, match="create_work can not be started: No such file"):
        harness.submit()
    harness.project.put_program("create_work")
    harness.submit()
    assert harness.created_jobs() == [0, 1]
    assert harness.project.batch()["state"] == BatchState.IN_PROGRESS


def test_jobs_of_failed_insert_are_retried(create_harness: CreateHarness) -> None:
    """create_work inserts several jobs at once, and creates none of them if one already exists.

    Here job 0 exists, so the others must be created by a second try.
    """
    harness = create_harness(2, 3, 4, 5)
    harness.open()
    harness.backend.submit(0, 1)
    harness.kill()
    harness.open()
    backend: Any = harness.backend
    backend._session.job_maker.create([0, 1, 2, 3])
    assert harness.created_jobs() == [0, 1, 2, 3]


def test_jobs_are_created_in_pages(
    create_harness: CreateHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batch_rows, "PAGE_SIZE", 2)
    harness = create_harness(2, 3, 4, 5, 6)
    for _ in range(2):
        harness.open()
        harness.submit()
        assert harness.created_jobs() == [0, 1, 2, 3, 4]


def test_create_work_error_omits_sql(create_harness: CreateHarness) -> None:
    """After a database error, create_work prints its whole SQL statement, which can be huge."""
    harness = create_harness(2)
    harness.open()
    sql = "insert into workunit (name) values ('x'), ('y')"
    replace_create_work(harness, f'cat > /dev/null; echo "Database error: query={sql}" >&2; exit 1')
    with pytest.raises(BackendError) as caught:
        harness.submit()
    assert "Database error" in str(caught.value)
    assert "workunit (name)" not in str(caught.value)
    assert len(str(caught.value)) < 600


# The batch's row in the database.


def test_batch_row_tracks_state_and_counts(create_harness: CreateHarness) -> None:
    harness = create_harness(2, 13)
    harness.open()
    harness.submit()
    row = harness.project.batch()
    assert (row["state"], row["njobs"], row["completion_time"]) == (BatchState.IN_PROGRESS, 2, 0)
    harness.wait_for_outcomes(2)
    harness.wait_until_finished()
    harness.backend.close()
    row = harness.project.batch()
    assert (row["state"], row["fraction_done"], row["nerror_jobs"]) == (
        BatchState.IN_PROGRESS,
        1.0,
        1,
    )
    handle_all(harness)
    harness.open()
    harness.backend.close()
    row = harness.project.batch()
    assert (row["state"], row["fraction_done"], row["nerror_jobs"]) == (BatchState.RETIRED, 1.0, 1)
    assert row["completion_time"] > 0
    pyboinc_folder = harness.project.pyboinc_folder
    assert [path.name for path in (pyboinc_folder / "batches").iterdir()] == []
    assert harness.project.downloads() == set()


def handle_all(harness: BoincHarness) -> None:
    """Mark all outcomes in new/ as handled, as a master would."""
    arrivals = harness.directory.collect_arrivals()
    for arrival in arrivals:
        harness.directory.journal.add_handled(
            arrival.sequence, arrival.kind, len(harness.directory.spool)
        )
    harness.directory.journal.sync()
    harness.directory.move_to_old(arrivals)


def test_archive_is_removed_with_last_batch_using_it(create_harness: CreateHarness) -> None:
    harnesses = [create_harness(2), create_harness(3)]
    for harness in harnesses:
        harness.open()
        harness.submit()
        harness.wait_for_outcomes(1)
        harness.wait_until_finished()
        handle_all(harness)
    (archive,) = [name for name in harnesses[0].project.downloads() if name.endswith(".zip")]
    harnesses[0].backend.close()
    assert archive in harnesses[0].project.downloads()
    harnesses[1].backend.close()
    assert harnesses[0].project.downloads() == set()


def test_corrupt_archive_list_prevents_archive_removal(create_harness: CreateHarness) -> None:
    """Each batch lists its archives in ``pyboinc/archives/BATCH``; that of batch 99 is damaged.

    Batch 99 may therefore need any of the archives.
    """
    harness = create_harness(2)
    harness.open()
    harness.submit()
    harness.wait_for_outcomes(1)
    handle_all(harness)
    (harness.project.root / "pyboinc/archives/99").write_bytes(b"\xff")
    harness.backend.close()
    assert harness.project.batch()["state"] == BatchState.RETIRED
    assert any(name.endswith(".zip") for name in harness.project.downloads())


def test_cancelled_batch_is_retired_until_its_jobs_run_again(create_harness: CreateHarness) -> None:
    """BOINC's ``db_purge --batch`` takes only the jobs of retired batches."""
    harness = create_harness(2)
    harness.open()
    harness.submit()
    harness.backend.cancel()
    assert harness.project.batch()["state"] == BatchState.RETIRED
    (harness.directory.new / "1_0.error").unlink()
    harness.backend.reissue([0])
    assert harness.project.batch()["state"] == BatchState.IN_PROGRESS


def test_purged_jobs_of_a_cancelled_batch_do_not_count_as_done(
    create_harness: CreateHarness,
) -> None:
    harness = create_harness(2, 3)
    harness.open()
    harness.submit()
    harness.backend.cancel()
    harness.world.settle()
    harness.world.purge()
    (harness.directory.new / "1_0.error").unlink()
    harness.directory.load()
    assert harness.create_backend().counts() == Counts(total=2, queued=1, failed=1)


def test_clean_retires_the_batch_of_a_master_that_was_killed_at_its_end(
    create_harness: CreateHarness,
) -> None:
    harness = create_harness(2)
    harness.directory.run_record.project = {"project_dir": str(harness.project.root)}
    harness.open()
    harness.submit()
    harness.wait_for_outcomes(1)
    handle_all(harness)
    harness.directory.close()
    assert run_cli("clean", "--yes", harness.path).exit_code == 0
    assert harness.project.batch()["state"] == BatchState.RETIRED


def test_setup_retires_only_its_own_aborted_batches(create_harness: CreateHarness) -> None:
    """Earlier releases left a cancelled batch as aborted."""
    harnesses = [create_harness(2, name=name) for name in ("aborted", "foreign", "running")]
    for harness in harnesses:
        harness.open()
        harness.submit()
    project = harnesses[0].project
    project.execute("update batch set state=%s where id<3", BatchState.ABORTED)
    project.execute("update batch set name='of another tool' where id=2")
    project.set_up()
    states = [state for (state,) in project.select("select state from batch order by id")]
    assert states == [BatchState.RETIRED, BatchState.ABORTED, BatchState.IN_PROGRESS]
    assert project.select("select batch from workunit where error_mask") == [(1,)]


def test_web_abort_is_detected(create_harness: CreateHarness) -> None:
    """After an abort on the project's web pages, no daemon reports jobs that were never sent."""
    harness = create_harness(2, 3, 4)
    harness.open()
    harness.backend.submit(0, 1)
    harness.wait_for_outcomes(1)
    harness.submit()
    # Like BOINC's html/inc/submit_util.inc, flag all workunits, even the one that has succeeded.
    harness.project.execute("update workunit set error_mask=error_mask|16, file_delete_state=1")
    harness.project.execute("update workunit set transition_time=2147483647")
    harness.project.execute("update batch set state=%s", BatchState.ABORTED)
    while len(harness.outcomes()) < 3:
        harness.backend.wait(0.1)
    assert sorted(harness.outcomes()) == ["0.out", "1.error", "2.error"]
    assert harness.failure("1").cancelled
    due_count = harness.project.select(
        "select count(*) from workunit where transition_time<2147483647"
    )
    assert due_count == [(2,)]
    harness.wait_until_finished()
    counts = harness.backend.counts()
    assert (counts.done, counts.failed) == (1, 2)


def test_web_retire_cancels_remaining_jobs(create_harness: CreateHarness) -> None:
    """The web pages' "Retire" cancels only jobs that were never sent, and notifies no daemon."""
    harness = create_harness(2, 3)
    harness.world.fate = lambda name: "vanish"
    harness.open()
    harness.backend.submit(0, 1)
    harness.world.settle()
    harness.submit()
    harness.project.execute(
        "update workunit set error_mask=16, file_delete_state=1, transition_time=2147483647 "
        "where name='pyb_1_1'"
    )
    harness.project.execute("update batch set state=%s", BatchState.RETIRED)
    while len(harness.outcomes()) < 2:
        harness.backend.wait(0.1)
    assert harness.failure("0").cancelled
    assert harness.failure("1").cancelled


def test_batch_retired_while_master_was_down_is_reported(create_harness: CreateHarness) -> None:
    harness = create_harness(2, 3)
    harness.open()
    harness.submit()
    harness.backend.close()
    harness.project.execute(
        "update workunit set error_mask=16, file_delete_state=1, transition_time=2147483647"
    )
    harness.project.execute("update batch set state=%s", BatchState.RETIRED)
    harness.open()
    harness.submit()
    assert sorted(harness.outcomes()) == ["0.error", "1.error"]


# Outcomes that are late, lost, duplicated or purged.


def test_late_output_of_failed_job_is_counted_once(create_harness: CreateHarness) -> None:
    harness = create_harness(3)
    harness.world.fate = lambda name: "vanish"
    harness.open()
    harness.submit()
    harness.world.settle()
    for _ in range(20):
        harness.world.expire("pyb_1_0")
        harness.world.settle()
    harness.wait_for_outcomes(1)
    assert harness.failure("0").error_mask == 8
    assert [attempt.outcome for attempt in harness.failure("0").attempts[:2]] == ["no reply"] * 2
    harness.world.report_late("pyb_1_0")
    harness.world.settle()
    ((canonical, mask),) = harness.project.select(
        "select canonical_resultid, error_mask from workunit"
    )
    assert canonical and mask == 8
    harness.wait_until_finished()
    counts = harness.backend.counts()
    assert (counts.total, counts.done + counts.failed) == (1, 1)
    assert harness.created_jobs() == [0]


def test_purged_jobs_are_not_recreated(create_harness: CreateHarness) -> None:
    harness = create_harness(2, 3, 4)
    harness.open()
    harness.submit()
    harness.wait_for_outcomes(3)
    harness.wait_until_finished()
    harness.backend.close()
    harness.project.execute("delete from workunit where name<>'pyb_1_2'")
    harness.directory.load()
    harness.open()
    harness.submit()
    assert harness.created_jobs() == [2]
    harness.wait_until_finished()
    assert (harness.backend.counts().total, harness.backend.counts().done) == (3, 3)
    (harness.directory.new / "1_0.out").unlink()
    harness.backend.reissue([0], unless_there=True)
    harness.wait_for_outcomes(3)
    assert harness.outcomes()["0.out"] == 4


def test_failure_is_reported_after_rows_are_purged(create_harness: CreateHarness) -> None:
    """The report is then built from the assimilator's log of failed jobs."""
    harness = create_harness(2, 13)
    harness.open()
    harness.submit()
    harness.world.settle()
    harness.world.purge()
    assert harness.project.workunits() == []
    harness.wait_for_outcomes(2)
    assert harness.outcomes()["0.out"] == 4
    failure = harness.failure("1")
    assert (failure.error_mask, failure.attempts) == (2, ())
    assert "too many errors, the hosts' reports are no longer" in failure.reason


def test_failed_job_purged_by_old_server_is_rerun(create_harness: CreateHarness) -> None:
    """Before 2024, the assimilator's script got only a failed job's ID, and could log nothing.

    Once the rows are purged too, the master can learn the cause only by running the job again.
    """
    harness = create_harness(2, 13)
    harness.world.is_before_2024 = True
    harness.open()
    harness.submit()
    harness.backend.close()
    harness.world.settle()
    harness.world.purge()
    harness.directory.load()
    harness.open()
    harness.submit()
    harness.wait_until_finished()
    assert harness.project.workunits() == []
    harness.backend.reissue([1], unless_there=True)
    assert harness.created_jobs() == [1]
    harness.wait_for_outcomes(2)
    assert harness.outcomes()["0.out"] == 4
    assert harness.failure("1").cause == "ValueError: unlucky"


def test_job_fails_after_every_host_has_tried_it(
    create_harness: CreateHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only two hosts run the app, and each may try a job once.

    The master waits ten minutes for a new host before it gives the job up.  Each of the two updates
    makes the unsent instance 500 seconds older.
    """
    harness = create_harness(13, max_errors=8)
    harness.world.hosts = harness.world.hosts[:2]
    harness.open()
    harness.submit()
    harness.world.settle()
    harness.project.execute("update result set create_time=create_time-500")
    for _ in range(3):
        harness.backend.wait(0.1)
    assert harness.outcomes() == {}, "somebody may join"
    harness.project.execute("update result set create_time=create_time-500")
    harness.wait_for_outcomes(1)
    failure = harness.failure("0")
    assert failure.reason == "no host is left that has not tried it"
    assert len({attempt.host for attempt in failure.attempts}) == 2
    assert failure.cause == "ValueError: unlucky"


def test_waiting_master_tolerates_partly_written_config(create_harness: CreateHarness) -> None:
    harness = create_harness(2)
    harness.open()
    harness.submit()
    config_xml = harness.project.root / "config.xml"
    text = config_xml.read_text()
    config_xml.write_text("<boinc><config>")
    harness.backend.wait(0.1)
    config_xml.write_text(text)
    harness.wait_for_outcomes(1)


def test_status_does_not_modify_jobs(create_harness: CreateHarness) -> None:
    """Only the master gives up a job that every host has tried; `pyboinc status` must not."""
    harness = create_harness(13, max_errors=8)
    harness.world.hosts = harness.world.hosts[:2]
    harness.open()
    harness.submit()
    harness.world.settle()
    harness.project.execute("update result set create_time=create_time-1000")
    lines = [f'project_dir = "{harness.project.root}"', 'backend = "boinc"']
    (harness.path / "pyboinc.toml").write_text("\n".join(lines))
    assert "0 of 1 handled" in run_cli("status", harness.path).stdout
    assert harness.project.select("select error_mask from workunit") == [(0,)]
    harness.wait_for_outcomes(1)
    assert harness.failure("0").reason == "no host is left that has not tried it"


def test_first_instance_failure_is_reported_during_retry(create_harness: CreateHarness) -> None:
    harness = create_harness(2, max_errors=8)
    harness.world.fate = lambda name: "error" if name.endswith("_0") else "vanish"
    harness.open()
    harness.submit()
    harness.world.settle()
    while not harness.backend.first_errors:
        harness.backend.wait(0.1)
    assert harness.backend.first_errors == ["1_0_0: OSError: no luck"]
    assert harness.outcomes() == {}
    lines = [f'project_dir = "{harness.project.root}"', 'backend = "boinc"']
    (harness.path / "pyboinc.toml").write_text("\n".join(lines))
    errors = run_cli("errors", harness.path)
    assert errors.exit_code == 0
    assert errors.stdout.startswith("No job has failed.\n\n1 error so far in jobs that are being")
    assert "OSError: no luck" in errors.stdout
    assert "errors so far: pyboinc errors" in run_cli("status", harness.path).stdout


@pytest.mark.parametrize(
    ("status", "cause"),
    [
        (198, "memory limit 500 MB reached; give --memory 1GB"),
        (196, 'disk limit 2 GB reached; give disk="5GB" in the program'),
    ],
)
def test_a_limit_that_a_client_enforced_is_named(
    create_harness: CreateHarness, status: int, cause: str
) -> None:
    """The client reports only an exit status."""
    harness = create_harness(memory="500MB")
    harness.call(2, disk=2e9)
    harness.world.fate = lambda name: "error"
    harness.open()
    harness.submit()
    harness.world.settle()
    harness.project.execute("update result set exit_status=%s, stderr_out=''", status)
    harness.wait_for_outcomes(1)
    assert harness.failure("0").cause == cause


def stop_jobs_below(harness: BoincHarness, name: str, size: float) -> None:
    """Make hosts stop each job whose limit *name* is less than *size*."""

    def fate(result: str) -> str:
        query = f"select rsc_{name}_bound from workunit where name=%s"
        ((limit,),) = harness.world._select(query, result.rpartition("_")[0])
        return f"{name} limit" if limit < size else "run"

    harness.world.fate = fate


@pytest.mark.parametrize("name", ["memory", "disk"])
def test_default_limit_is_raised_and_remembered(create_harness: CreateHarness, name: str) -> None:
    """The project gives the jobs up while no master runs."""
    harness = create_harness(2, 3)
    stop_jobs_below(harness, name, 1.5e9)
    harness.open()
    harness.submit()
    harness.kill()
    harness.world.settle()
    harness.open()
    harness.submit()
    (note,) = harness.backend.first_errors
    assert note.startswith(f"note: a job needs more {name} than the default")
    assert harness.backend.counts().failed == 0
    harness.kill()
    harness.call(4)
    harness.open()
    harness.submit()
    harness.wait_for_outcomes(3)
    assert set(harness.outcomes().values()) == {4, 9, 16}
    assert harness.created_jobs() == [0, 0, 1, 1, 2]
    assert harness.backend.first_errors == []
    assert not is_program_at_fault(harness.backend.describe(harness.job_name(0)))


@pytest.mark.parametrize(
    ("limits", "workunits", "cause"),
    [
        ({}, 2, "memory limit 1.5 GB reached, which is all that the hosts offer"),
        ({"memory": 500e6}, 1, "memory limit 500 MB reached; give"),
    ],
)
def test_limit_that_cannot_be_raised_is_tried_twice(
    create_harness: CreateHarness, limits: dict[str, Any], workunits: int, cause: str
) -> None:
    harness = create_harness()
    harness.call(2, **limits)
    stop_jobs_below(harness, "memory", 1e12)
    harness.project.execute("update host set m_nbytes=2e9, rpc_time=unix_timestamp()")
    backend: Any = harness.open()
    harness.submit()
    for _ in range(6):
        harness.world.volunteers()
        harness.world.daemons()
        backend._session.watcher.scan_soon()
        backend._session.watcher._next_poll = 0.0
        backend.wait(0)
    assert harness.failure(0).cause.startswith(cause)
    assert (len(harness.failure(0).attempts), len(harness.created_jobs())) == (2, workunits)


def test_missed_deadline_is_reported(create_harness: CreateHarness) -> None:
    harness = create_harness(2, delay_bound=3600)
    harness.world.fate = lambda name: "vanish"
    harness.open()
    harness.submit()
    harness.world.settle()
    for _ in range(20):
        harness.world.expire("pyb_1_0")
        harness.world.settle()
    harness.wait_for_outcomes(1)
    assert re.fullmatch(
        r"no answer within 3600 s from any of its \d+ hosts; if it takes that long, give "
        "--delay-bound 7200s",
        harness.failure("0").cause,
    )


def test_unreported_failures_are_detected(create_harness: CreateHarness) -> None:
    """The assimilator's log of failures is lost, and so is the batch's row."""
    harness = create_harness(2, 13)
    script = harness.project.root / "bin/pyboinc_assimilate"
    script.write_text(script.read_text().replace('"$ours/failed/$1"', "/dev/null"))
    harness.open()
    harness.submit()
    harness.project.execute("delete from batch")
    harness.wait_for_outcomes(2)
    assert sorted(harness.outcomes()) == ["0.out", "1.error"]


def test_missing_output_is_recovered_or_recomputed(create_harness: CreateHarness) -> None:
    """In the assimilator's log, an error mask of 0 means that a job's output is missing."""
    harness = create_harness(2)
    harness.open()
    harness.submit()
    harness.wait_for_outcomes(1)
    harness.wait_until_finished()
    (harness.directory.new / "1_0.out").unlink()
    ((workunit_id,),) = harness.project.select("select id from workunit")
    with open(harness.project.pyboinc_folder / "failed/1", "a") as failure_log:
        failure_log.write(f"pyb_1_0 {workunit_id} 0\nnonsense\n")
    harness.wait_for_outcomes(1)
    assert harness.project.workunits() == ["pyb_1_0", "pyb_1_0_1"]
    harness.wait_until_finished()
    assert harness.backend.counts().total == 1


def test_output_still_in_upload_directory_is_redelivered(create_harness: CreateHarness) -> None:
    """Job 0's lost output is copied again.  Job 1's was rejected, so that job is run again."""
    harness = create_harness(2, 3)
    harness.open()
    harness.submit()
    harness.wait_for_outcomes(2)
    harness.wait_until_finished()
    # Restore the uploads, as if BOINC's file deleter had not run yet.
    rows = harness.project.select("select xml_doc_in from result order by id")
    for number, (xml,) in enumerate(rows):
        name = re.findall("<name>(.*?)</name>", xml.decode())[0]
        path = harness.world.download(name)
        path = harness.project.root / "upload" / path.parent.name / name
        path.parent.mkdir(exist_ok=True)
        path.write_bytes((harness.directory.new / f"1_{number}.out").read_bytes())
    (harness.directory.new / "1_0.out").unlink()
    harness.directory.quarantine("it was refused", "1_1.out")
    harness.backend.reissue([0, 1], unless_there=True)
    assert harness.outcomes() == {"0.out": 4}
    assert harness.project.workunits() == ["pyb_1_0", "pyb_1_1", "pyb_1_1_1"]


def test_compressed_outputs_are_read(create_harness: CreateHarness) -> None:
    harness = create_harness(2)
    harness.world.gzip = True
    harness.open()
    harness.submit()
    harness.backend.start()
    with harness.world.at_work():
        while not (arrivals := harness.directory.collect_arrivals()):
            harness.backend.wait(0.1)
    assert harness._load(harness.directory.read(arrivals[0], 1000)) == 4


def test_kept_outputs_are_delivered_once(create_harness: CreateHarness) -> None:
    """The assimilator keeps outputs that it can't deliver in the project's ``pyboinc/kept/``."""
    harness = create_harness(2, 3, 4)
    harness.open()
    harness.submit()
    # Register kept/1 itself as the place for the batch's outputs, as release 0.1.0 did.
    kept = harness.project.pyboinc_folder / "kept/1"
    kept.mkdir()
    (harness.project.pyboinc_folder / "batches/1").write_text(f"{kept}\n{harness.path}\n")
    (harness.directory.new / "1_1.out").mkdir()  # a directory blocks this output's name
    (harness.directory.old / "1_2.out").write_text("handled")
    harness.world.settle()
    harness.backend.wait(0.1)
    next(harness.directory.new.glob("1_1.out.displaced-*")).rmdir()
    assert harness.outcomes() == {"0.out": 4, "1.out": 9}
    assert list(kept.iterdir()) == []


# Edited slaves, cancelling, and signing.


def test_trust_old_results_recreates_unfinished_jobs(create_harness: CreateHarness) -> None:
    harness = create_harness(2, 3)
    harness.open()
    harness.backend.submit(0, 1)
    harness.wait_for_outcomes(1)
    harness.submit()
    harness.kill()
    (harness.path / "app_slave.py").write_text(
        "# other\n" + (harness.path / "app_slave.py").read_text()
    )
    digest = harness.pack()
    harness.open()
    harness.use_archive("app_slave.py", digest)
    harness.submit()
    assert harness.project.workunits() == ["pyb_1_0", "pyb_1_1", "pyb_1_1_1"]
    masks = harness.project.select("select error_mask from workunit order by id")
    assert masks == [(0,), (16,), (0,)]
    harness.wait_for_outcomes(2)
    assert harness.outcomes() == {"0.out": 4, "1.out": 9}
    harness.wait_until_finished()
    counts = harness.backend.counts()
    assert (counts.total, counts.done, counts.failed) == (2, 2, 0)


def restart_with_edited_slave(harness: BoincHarness, text: str) -> str:
    """Kill the master, prepend *text* to the slave, and restart; return the archive's digest."""
    harness.kill()
    path = harness.path / "app_slave.py"
    path.write_text(text + "\n" + path.read_text())
    digest = harness.pack()
    harness.open()
    harness.use_archive("app_slave.py", digest)
    return digest


def test_late_output_of_old_slave_is_ignored(create_harness: CreateHarness) -> None:
    harness = create_harness(2)
    harness.world.fate = lambda name: "vanish" if name == "pyb_1_0_0" else "run"
    harness.open()
    harness.submit()
    harness.world.settle()
    restart_with_edited_slave(harness, "# other")
    harness.submit()
    harness.world.report_late("pyb_1_0")
    harness.world.daemons()
    assert harness.outcomes() == {}
    harness.wait_for_outcomes(1)
    assert harness.outcomes() == {"0.out": 4}
    harness.directory.journal.add_handled(0, OUTPUT, 1)
    harness.backend.close()
    assert list((harness.project.pyboinc_folder / "failed").iterdir()) == []


def test_old_slave_output_is_ignored_while_awaiting_signature(
    create_harness: CreateHarness,
) -> None:
    """The master has no key to sign the edited slave, and hosts keep running the old one."""
    harness = create_harness(2)
    harness.world.fate = lambda name: "vanish" if name == "pyb_1_0_0" else "run"
    harness.open()
    harness.submit()
    harness.world.settle()
    settings_with_key = harness.settings
    arguments = {"backend": "boinc", "project_dir": harness.project.root}
    harness.settings = config.load(harness.path, arguments=arguments, environ={})
    digest = restart_with_edited_slave(harness, "# other")
    with pytest.raises(NotSigned):
        harness.submit()
    harness.world.report_late("pyb_1_0", fate="run")
    harness.world.settle()
    assert harness.outcomes() == {}
    harness.settings = settings_with_key
    harness.open()
    harness.use_archive("app_slave.py", digest)
    harness.submit()
    assert harness.project.workunits() == ["pyb_1_0", "pyb_1_0_1"]
    harness.wait_for_outcomes(1)


def test_edit_reverted_before_signing_keeps_old_jobs(create_harness: CreateHarness) -> None:
    harness = create_harness(2)
    harness.world.fate = lambda name: "vanish"
    harness.open()
    harness.submit()
    harness.world.settle()
    before = harness.pack()
    arguments = {"backend": "boinc", "project_dir": harness.project.root}
    harness.settings = config.load(harness.path, arguments=arguments, environ={})
    restart_with_edited_slave(harness, "# other")
    with pytest.raises(NotSigned):
        harness.submit()
    # This file lists the workunits whose outputs the assimilator must discard.
    replaced = harness.project.pyboinc_folder / "failed/1.replaced"
    assert replaced.read_text() == "pyb_1_0\n"
    harness.kill()
    harness.open()
    harness.use_archive("app_slave.py", before)
    harness.submit()
    assert replaced.read_text() == ""
    harness.world.report_late("pyb_1_0", fate="run")
    harness.wait_for_outcomes(1)
    assert harness.project.workunits() == ["pyb_1_0"]


def test_cancelled_job_is_not_rerun(create_harness: CreateHarness) -> None:
    """The job stays cancelled even if BOINC's validator undoes the cancellation by accident.

    A validator that read the workunit's row before the cancellation writes the old error mask back.
    The SQL imitates that, for a validator that rejects the output.
    """
    harness = create_harness(2)
    harness.world.accepts_outputs = False
    harness.open()
    harness.submit()
    harness.world.daemons()
    harness.world.volunteers()
    harness.backend.cancel()
    harness.project.execute(
        "update workunit set error_mask=0, assimilate_state=0, need_validate=0, transition_time=1"
    )
    harness.project.execute("update result set outcome=6, validate_state=2")
    harness.world.settle()
    assert harness.project.select("select count(*) from result") == [(1,)]
    assert harness.project.select("select error_mask<>0 from workunit") == [(1,)]


def test_validator_accepts_deleted_output_of_cancelled_job(
    create_harness: CreateHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """BOINC's file deleter removes the outputs of a cancelled job at once."""
    harness = create_harness(2)
    harness.open()
    harness.submit()
    monkeypatch.setenv("BOINC_PROJECT_DIR", str(harness.project.root))
    (harness.project.root / "upload/1").mkdir()
    path = str(harness.project.root / "upload/1/pyb_1_0_0_r77_0")
    assert validate.main([path]) == validate.REJECT
    harness.backend.cancel()
    assert validate.main([path]) == validate.ACCEPT
    assert validate.main([path.replace("pyb_1", "pyb_9")]) == validate.ACCEPT  # an ended batch
    harness.project.set_database_host("127.0.0.1:1")
    assert validate.main([path]) == validate.ACCEPT


def test_cancel_skips_interleaved_jobs_of_other_batches(create_harness: CreateHarness) -> None:
    harnesses = [create_harness(2, 3), create_harness(4, 5)]
    for harness in harnesses:
        harness.open()
        harness.backend.submit(0, 1)
    for harness in harnesses:
        harness.submit()
    assert harnesses[0].backend.cancel() == 2
    assert sorted(harnesses[0].outcomes()) == ["0.error", "1.error"]
    assert harnesses[1].project.select("select count(*) from workunit where error_mask=0") == [(2,)]
    harnesses[1].wait_for_outcomes(2)


def test_large_cancel_writes_no_reports_but_commands_and_master_see_them(
    create_harness: CreateHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Above ``MAX_REPORTS_OF_CANCEL`` jobs, ``pyboinc cancel`` puts no failure reports into new/.

    The other commands and the next master must find those failures in the database.
    """
    monkeypatch.setattr(boinc_backend, "MAX_REPORTS_OF_CANCEL", 2)
    harness = create_harness(2, 3, 4)
    harness.directory.run_record.project = {"project_dir": str(harness.project.root)}
    harness.open()
    harness.submit()
    harness.backend.close()
    harness.directory.close()

    assert "3 jobs were cancelled" in run_cli("cancel", harness.path).output
    assert harness.project.batch()["nerror_jobs"] == 3
    assert "0 done, 3 failed" in run_cli("status", harness.path).output
    assert json.loads(run_cli("errors", harness.path, "--json").stdout)["failed"] == 3
    assert "1 job will be done again" in run_cli("rerun", "1", harness.path).output
    assert harness.outcomes() == {}

    harness.directory.lock()
    harness.directory.load()
    harness.open()
    harness.submit()
    reissue_reruns(harness.directory, harness.backend)
    harness.wait_for_outcomes(3)
    assert harness.outcomes()["1.out"] == 9
    assert [harness.failure(name).cancelled for name in "02"] == [True, True]


def test_outvoted_instance_counts_as_retried(create_harness: CreateHarness) -> None:
    harness = create_harness(2)
    harness.open()
    harness.submit()
    harness.wait_for_outcomes(1)
    assert list(harness.backend.retried()) == []
    harness.project.execute("update result set validate_state=2 order by id limit 1")
    ((name, attempts),) = harness.backend.retried()
    assert [failure.reason for failure in failures_before_success(0, name, attempts)] == [
        "outvoted; done again"
    ]


def test_commands_see_a_job_that_failed_while_the_master_was_stopped(
    create_harness: CreateHarness,
) -> None:
    harness = create_harness(2, max_errors=1)
    harness.directory.run_record.project = {"project_dir": str(harness.project.root)}
    harness.world.fate = lambda name: "error"
    harness.open()
    harness.submit()
    harness.backend.close()
    harness.directory.close()
    harness.world.settle()

    assert json.loads(run_cli("errors", harness.path, "--json").stdout)["failed"] == 1
    assert "1 job will be done again" in run_cli("rerun", "--failed", harness.path).output

    harness.world.fate = lambda name: "run"
    harness.directory.lock()
    harness.directory.load()
    harness.open()
    harness.submit()
    reissue_reruns(harness.directory, harness.backend)
    harness.wait_for_outcomes(1)
    assert harness.outcomes() == {"0.out": 4}


def test_cancelled_jobs_do_not_block_assimilator(create_harness: CreateHarness) -> None:
    """All batches share the assimilator, so it must not start a script for each cancelled job."""
    harness = create_harness(*range(20, 40))
    other = create_harness(2)
    harness.open()
    harness.submit()
    script = harness.project.root / "bin/pyboinc_assimilate"
    script.write_text(script.read_text().replace("set -fu", 'set -fu; echo "$@" >>calls'))
    harness.backend.cancel()
    assert len(harness.outcomes()) == 20
    assert harness.backend.counts().failed == 20
    other.open()
    other.submit()
    other.wait_for_outcomes(1)
    other.wait_until_finished()
    assert len((harness.project.daemon_directory / "calls").read_text().splitlines()) == 1


def test_withdrawn_instance_is_not_counted_as_retry(create_harness: CreateHarness) -> None:
    """The job is cancelled after its second instance was created, but before that was sent."""
    harness = create_harness(2)
    harness.world.fate = lambda name: "error" if name.endswith("_0") else "vanish"
    harness.open()
    harness.submit()
    harness.world.daemons()
    harness.world.volunteers()
    harness.world.daemons()
    assert harness.project.select("select count(*) from result") == [(2,)]
    harness.backend.cancel()
    assert harness.backend.counts().retries == 0


def test_batch_unknown_to_project_exits_with_code_4(create_harness: CreateHarness) -> None:
    harness = create_harness(2)
    harness.open()
    harness.kill()
    harness.project.execute("delete from batch")
    with pytest.raises(
        CheckpointMismatch, match="does not know batch 1 of this job directory"
    ) as caught:
        harness.open()
    assert caught.value.exit_code == 4
    assert harness.project.select("select count(*) from batch") == [(0,)]


def test_unsigned_archive_creates_no_jobs(create_harness: CreateHarness) -> None:
    from pyboinc.shipping.archive import signing

    harness = create_harness(2, signing_key=None)
    with pytest.raises(BackendError, match=r"it is not signed yet.*run pyboinc sign") as caught:
        harness.open()
    assert caught.value.exit_code == 3
    other = signing.generate()
    signing.save(other, harness.path / "other.pem")
    foreign = create_harness(2, signing_key=harness.path / "other.pem")
    with pytest.raises(ConfigurationError, match="is not the project's"):
        foreign.open()
    path = harness.directory.bundle_path(harness.pack())
    path.with_suffix(".signed").write_bytes(
        signing.sign_archive(path.read_bytes(), "app_slave.py", other)
    )
    with pytest.raises(BackendError, match="is signed by the key"):
        harness.open()
    older = Path(shutil.copyfile(path, harness.path / "older.zip"))
    with ZipFile(older, "a") as archive:
        archive.writestr("notes.txt", "")
    path.with_suffix(".signed").write_bytes(
        signing.sign_archive(older.read_bytes(), "app_slave.py", signing.load(harness.project.key))
    )
    with pytest.raises(BackendError, match="holds another archive"):
        harness.open()
    assert harness.project.select("select id from batch") == []
    assert list((harness.project.pyboinc_folder / "batches").iterdir()) == []
    path.with_suffix(".signed").write_bytes(
        signing.sign_archive(path.read_bytes(), "app_slave.py", signing.load(harness.project.key))
    )
    harness.open()
    harness.submit()
    assert harness.created_jobs() == [0]


# Other errors.


def test_crash_is_reported_with_signal(create_harness: CreateHarness) -> None:
    harness = create_harness(2)
    harness.world.fate = lambda name: "crash"
    harness.open()
    harness.submit()
    harness.wait_for_outcomes(1)
    failure = harness.failure("0")
    assert isinstance(failure, Failure)
    assert {(attempt.signal, attempt.exit_status) for attempt in failure.attempts} == {(True, 11)}
    assert failure.cause == "process got signal 11"


def test_missing_project_setting_is_reported(create_harness: CreateHarness) -> None:
    harness = create_harness(2)
    settings = config.load(harness.path, arguments={"backend": "boinc"}, environ={})
    with pytest.raises(ConfigurationError, match="set PYBOINC_DIR to its directory"):
        BoincBackend(harness.directory, settings)


def test_full_project_disk_stops_run_and_next_run_resumes(
    create_harness: CreateHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = create_harness(2)
    harness.open()

    def raise_disk_full(path: str, *_: object) -> int:
        raise OSError(28, os.strerror(28))

    from pyboinc.backends.boinc.files import staging

    monkeypatch.setattr(staging, "write_shared_file", raise_disk_full)
    with pytest.raises(BackendError, match="can not be staged: No space left"):
        harness.submit()
    monkeypatch.undo()
    harness.submit()
    assert harness.created_jobs() == [0]
    assert disk.before_step is disk._ignore_step


def test_hosts_of_one_name_are_told_apart(create_harness: CreateHarness) -> None:
    harness = create_harness(2, 3)
    harness.project.execute("update host set domain_name='raspberrypi'")
    harness.open()
    harness.submit()
    harness.world.settle()

    hosts = {harness.backend.describe(name)[0].host for name in ("1_0", "1_1")}
    assert hosts == {"raspberrypi#2", "raspberrypi#3"}
    assert hosts <= harness.backend.host_cores(since=0).keys()
    assert attempts_for_handler(harness.backend, "1_0")[0].host == "raspberrypi"


def test_limits_are_updated_part_by_part(create_harness: CreateHarness) -> None:
    """A restarted master can show its progress only between the parts that it submits."""
    harness = create_harness(2, 3)
    harness.open()
    harness.submit()
    harness.directory.run_record.limits["priority"] = 7
    query = "select priority from workunit order by id"

    harness.backend.submit(0, 1)
    assert harness.project.select(query) == [(7,), (0,)]
    harness.backend.submit(1, 2)
    assert harness.project.select(query) == [(7,), (7,)]


@pytest.mark.parametrize("is_own", [True, False])
def test_tidying_up_spares_another_batch_with_the_same_number(submit_batch, is_own: bool) -> None:
    """A project that was recreated numbers its batches from 1 again."""
    harness = submit_batch(1)
    harness.backend.close()
    harness.directory.abandon()
    if not is_own:
        harness.project.execute("update batch set name='pyboinc-other'")
    backend = harness.create_backend()
    backend.all_is_handled()
    backend.close()
    assert (harness.project.batch()["state"] == BatchState.RETIRED) == is_own
