"""Tests starting a batch, resuming it, refusing to resume it, and ``--fresh``.

The master runs in this process, against the fake project in the helper module ``scripted``.  Its
backend is also named "scripted", and ``project.log`` lists the requests that it has received.  The
*banner* is the first line that a master prints.
"""

from __future__ import annotations

import re
import sys
from contextlib import closing
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import pytest
from fakes import scripted, scripted_program
from fakes.scripted import Project, run, sorted_names

from pyboinc import __version__, config, pyboinc_call
from pyboinc.backends.finding import find_backend
from pyboinc.errors import BackendError, CheckpointMismatch, ConfigurationError
from pyboinc.jobs.jobdir import JobDirectory, RunRecord, cleaning
from pyboinc.master import batch_opening, master_faults
from pyboinc.master.reporting.next_command import path_from_here
from pyboinc.master.resuming.changed_slaves import find_slave_changes
from pyboinc.server.serve.server_discovery import ServerDiscovery
from pyboinc.slave.files import READ_BY_SLAVES
from pyboinc.utils.filesystem import disk


@pytest.fixture
def project(monkeypatch: pytest.MonkeyPatch) -> Project:
    """A fake project that all masters of the test share."""
    return scripted.install(Project(), monkeypatch)


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A job directory with a slave program."""
    path = scripted.make_directory(tmp_path / "job")
    monkeypatch.chdir(path)
    return path


def two_calls() -> None:
    for value in range(2):
        pyboinc_call("app_slave.py", value)


def ignore(output: object) -> None:
    """Discard a result."""


def load_record(directory: Path) -> RunRecord:
    reader = JobDirectory(directory, read_only=True)
    reader.load()
    assert reader.record is not None
    return reader.record


@pytest.mark.parametrize(("value", "is_reported"), [("2", True), ("0", False)])
def test_max_backups_without_effect_is_reported(
    directory: Path,
    project: Project,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    value: str,
    is_reported: bool,
) -> None:
    """This backend sends no backup instances, so any value but 0 gets a warning."""
    monkeypatch.setenv("PYBOINC_MAX_BACKUPS", value)
    run(directory, two_calls, ignore, quiet=False)
    assert (
        "max_backups (PYBOINC_MAX_BACKUPS) has no effect" in capsys.readouterr().err
    ) == is_reported


class SimulatedKill(BaseException):
    """Ends a run as a kill would; it is a BaseException, so that the master does not catch it."""


def kill_at(
    monkeypatch: pytest.MonkeyPatch, step: str, subject_suffix: str = "", number: int = 1
) -> None:
    """Raise `SimulatedKill` the *number*-th time that a run reaches the crash point *step*.

    A *crash point* is a named place in the master's code where tests can stop it.  It counts only
    if its subject, such as a file's path, ends in *subject_suffix*.
    """
    remaining = [number]

    def count(reached: str, subject: str) -> None:
        if reached == step and subject.endswith(subject_suffix):
            remaining[0] -= 1
            if not remaining[0]:
                raise SimulatedKill

    monkeypatch.setattr(disk, "before_step", count)
    # After an exception, a master without jobs deletes its new .pyboinc.  A killed one could not.
    monkeypatch.setattr(cleaning, "remove_if_unused", lambda directory: None)


# ---------------------------------------------------------------- the banner


@pytest.mark.parametrize("is_served", [False, True])
def test_server_of_the_working_directory_is_not_ignored_silently(
    directory: Path, tmp_path_factory, monkeypatch, capsys, is_served: bool
) -> None:
    elsewhere = tmp_path_factory.mktemp("served")
    monkeypatch.setattr(batch_opening, "initial_directory", lambda: str(elsewhere))
    with open(ServerDiscovery(elsewhere).lock_for_shared_server()) as lock:
        if not is_served:
            lock.close()
        run(directory, lambda: None, ignore, backend=None)
    assert (f"pyboinc serve {directory}" in capsys.readouterr().err) == is_served


def test_banner_shows_the_seed_only_if_it_matters(
    project: Project, directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run(directory, two_calls, ignore)
    first = capsys.readouterr().err.splitlines()[0]
    hosts = "computed by the backend scripted (argument)"
    assert first == f"pyboinc {__version__}  {hosts}  a new batch"
    run(directory, two_calls, ignore, seed=7)
    again = capsys.readouterr().err.splitlines()[0]
    assert again.endswith("seed=7  a new run")


@pytest.mark.parametrize(
    ("flags", "environ", "origin"),
    [
        (["--backend=scripted"], {}, "--backend"),
        ([], {"PYBOINC_BACKEND": "scripted"}, "PYBOINC_BACKEND"),
        (["--backend", "scripted"], {"PYBOINC_BACKEND": "local"}, "--backend"),
    ],
)
def test_banner_shows_origin_of_backend_setting(
    project: Project,
    directory: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    flags: list[str],
    environ: dict[str, str],
    origin: str,
) -> None:
    monkeypatch.setattr(sys, "argv", ["app_master.py", *flags])
    for name, value in environ.items():
        monkeypatch.setenv(name, value)
    run(directory, two_calls, ignore, backend=None)
    assert f"the backend scripted ({origin})" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("settings", "hosts"), [({}, "this computer"), ({"serve": "127.0.0.1:0"}, "your computers")]
)
def test_banner_names_the_hosts(
    directory: Path, capsys, settings: dict[str, str], hosts: str
) -> None:
    with pytest.raises(SystemExit):
        run(directory, sys.exit, ignore, backend=None, **settings)
    first = capsys.readouterr().err.splitlines()[0]
    assert first == f"pyboinc {__version__}  computed by {hosts}  a new batch"


def test_misspelled_flag_is_reported_before_banner(
    project: Project,
    directory: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(sys, "argv", ["app_master.py", "--seeds=5"])
    run(directory, two_calls, ignore)
    assert "PyBOINC leaves --seeds to the program" in capsys.readouterr().err.splitlines()[0]


# ---------------------------------------------------------------- seeds


def test_seed_is_generated_once_per_job_directory(project: Project, directory: Path) -> None:
    run(directory, two_calls, ignore)
    generated_seed = load_record(directory).seed
    run(directory, two_calls, ignore)
    assert load_record(directory).seed == generated_seed
    run(directory, two_calls, ignore, seed=generated_seed + 1)
    run(directory, two_calls, ignore)
    assert load_record(directory).seed == generated_seed + 1


def test_seed_survives_kill_in_make_calls(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kill_at(monkeypatch, "make calls")
    with pytest.raises(SimulatedKill):
        run(directory, two_calls, ignore)
    first = load_record(directory)
    kill_at(monkeypatch, "make calls")
    with pytest.raises(SimulatedKill):
        run(directory, two_calls, ignore)
    second = load_record(directory)
    assert (second.seed, second.restarts) == (first.seed, 1)
    assert second.token != first.token


def test_record_stores_initial_batch_settings(project: Project, directory: Path) -> None:
    (directory / "data.csv").touch()
    run(directory, two_calls, ignore, quorum=2, include=["*.csv"], seed=11)
    record = load_record(directory)
    assert (record.backend, record.seed, record.include) == ("scripted", 11, ["*.csv"])
    assert record.limits["quorum"] == 2
    assert record.directory == str(directory)
    assert re.fullmatch("[0-9a-f]{32}", record.token)


def test_limit_given_on_resume_persists(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(directory, two_calls, ignore, memory=2e9, quorum=2)
    run(directory, two_calls, ignore, memory=3e9)
    assert (load_record(directory).limits["memory"], load_record(directory).limits["quorum"]) == (
        3e9,
        2,
    )
    monkeypatch.setenv("PYBOINC_DELAY_BOUND", "60")
    (directory / "pyboinc.toml").write_text("[limits]\nmax_errors = 3\n")
    run(directory, two_calls, ignore)
    expected = {"memory": 3e9, "quorum": 2, "delay_bound": 60.0, "max_errors": 3}
    assert {name: load_record(directory).limits[name] for name in expected} == expected


def test_include_added_on_resume_is_not_program_change(project: Project, directory: Path) -> None:
    run(directory, two_calls, ignore)
    (directory / "data.csv").write_text("1")
    run(directory, two_calls, ignore, include=["data.csv"])
    with_data = newest_archive_members(directory)
    assert "data.csv" in with_data
    run(directory, two_calls, ignore)
    assert newest_archive_members(directory) == with_data
    assert load_record(directory).include == ["data.csv"]
    (directory / "data.csv").write_text("2")
    with pytest.raises(CheckpointMismatch, match=r"data\.csv changed"):
        run(directory, two_calls, ignore)


def newest_archive_members(directory: Path) -> list[str]:
    """Return the names of the files in the most recent archive."""
    archives = (directory / ".pyboinc" / "bundles").glob("*.zip")
    with ZipFile(max(archives, key=lambda path: path.stat().st_mtime_ns)) as archive:
        return archive.namelist()


def test_every_start_is_counted(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Injected kills of the master depend on the count, or every run would die at one place."""
    start_counts: list[int] = []
    monkeypatch.setattr(master_faults, "install", lambda plan, starts: start_counts.append(starts))
    for number in range(3):
        run(directory, two_calls, ignore)
        assert load_record(directory).restarts == number
    assert start_counts == [0, 1, 2]


# ---------------------------------------------------------------- resuming


def test_different_backend_on_resume_is_rejected(project: Project, directory: Path) -> None:
    run(directory, two_calls, ignore)
    with pytest.raises(CheckpointMismatch) as caught:
        run(directory, two_calls, ignore, backend="local")
    assert str(caught.value) == (
        "this batch was started with the backend 'scripted', not with 'local': "
        "continue with --backend scripted, or start a new batch with --fresh"
    )


def test_moved_directory_is_reported_once(
    project: Project, directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run(directory, two_calls, ignore)
    moved = directory.rename(directory.with_name("elsewhere"))
    run(moved, two_calls, ignore)
    assert f"this job directory was {directory} before; continuing here" in capsys.readouterr().err
    run(moved, two_calls, ignore)
    assert "before" not in capsys.readouterr().err


def test_changed_program_stops_master(project: Project, directory: Path) -> None:
    """The changed file is the slave.  The master stops until the user accepts the change."""
    run(directory, two_calls, ignore)
    (directory / "app_slave.py").write_text("import pyboinc, json\n")
    with pytest.raises(CheckpointMismatch) as caught:
        run(directory, two_calls, ignore)
    cause, _, advice = str(caught.value).partition(". Choose:\n")
    assert cause == ("the slave has changed since its results were computed: app_slave.py changed")
    program = path_from_here(Path(scripted_program.__file__))
    assert advice == (
        f"  python {program} --trust-old-results\n"
        "      use the existing results in this run; the changed slave does the remaining jobs\n"
        f"  python {program} --fresh\n"
        "      set all results aside; the changed slave does every job\n"
        "  or put the files back as they were, and run the same command"
    )
    project.log.clear()
    run(directory, two_calls, ignore, trust_old_results=True)
    assert project.log == [("use archives",)]  # it has made no new job
    with pytest.raises(CheckpointMismatch):
        run(directory, two_calls, ignore)


def test_upgraded_package_is_named_as_slave_change(project: Project, directory: Path) -> None:
    (directory / "app_slave.py").write_text("import pyboinc, pytest\n")
    run(directory, two_calls, ignore)
    with closing(JobDirectory(directory, read_only=True)) as stored:
        stored.load()
        stored.run_record.packages = {"pytest": "0.1"}
        (change,) = find_slave_changes(stored)
    assert "pytest" in change and pytest.__version__ in change


def test_changed_data_file_restarts_unfinished_jobs(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A job must not resume from a checkpoint that it wrote with the old data."""
    # Outcomes arrive one at a time, and the handler fails on the first, so job 1 stays unfinished.
    project.at_once = 1
    with pytest.raises(ZeroDivisionError):
        run(directory, two_calls, lambda output: 1 / output)
    data = directory.with_name("data.csv")
    entries = directory / ".pyboinc" / READ_BY_SLAVES
    data.write_text("new")
    # Forge the note that a slave leaves when it reads a file, with a hash that no longer matches.
    entries.mkdir(exist_ok=True)
    (entries / "entry").write_text(f"{data}\0old hash\0")
    reissued: list[int] = []
    monkeypatch.setattr(scripted.Backend, "reissue", lambda _, jobs: reissued.extend(jobs))
    run(directory, two_calls, ignore, trust_old_results=True)
    assert reissued == [1]


def test_limits_are_recorded_despite_checkpoint_mismatch(project: Project, directory: Path) -> None:
    """The command that the error suggests then need not repeat the limits."""
    run(directory, two_calls, ignore)
    (directory / "app_slave.py").write_text("import pyboinc, json\n")
    with pytest.raises(CheckpointMismatch):
        run(directory, two_calls, ignore, memory=3e9)
    assert load_record(directory).limits["memory"] == 3e9


def test_missing_slave_is_reported(project: Project, directory: Path) -> None:
    run(directory, two_calls, ignore)
    (directory / "app_slave.py").unlink()
    with pytest.raises(CheckpointMismatch, match=r"app_slave.py is gone"):
        run(directory, two_calls, ignore)
    with pytest.raises(ConfigurationError, match=r"app_slave.py does not exist"):
        run(directory, two_calls, ignore, trust_old_results=True)


def test_two_masters_in_directory_share_only_common_calls(
    project: Project,
    directory: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    main = sys.modules["__main__"]
    outputs = []
    for name in ("one.py", "two.py", "three.py"):
        (directory / name).touch()
    monkeypatch.setattr(main, "__file__", str(directory / "one.py"), raising=False)
    run(directory, two_calls, ignore)
    capsys.readouterr()
    monkeypatch.setattr(main, "__file__", str(directory / "two.py"), raising=False)
    run(
        directory, lambda: [pyboinc_call("app_slave.py", value) for value in (1, 2)], outputs.append
    )
    assert outputs == [1, 2]
    assert (
        "the recorded calls are those of one.py: "
        "1 of 2 calls were made before, 1 is a new job" in capsys.readouterr().err
    )
    assert load_record(directory).program == "two.py"
    monkeypatch.setattr(main, "__file__", str(directory / "three.py"), raising=False)
    # With this setting, three.py must not get the results of the calls that two.py has made.
    run(directory, lambda: pyboinc_call("app_slave.py", 9), outputs.append, use_old_calls=True)
    assert outputs == [1, 2, 9]


# ---------------------------------------------------------------- --fresh


def test_fresh_cancels_and_keeps_earlier_batch(
    project: Project, directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run(directory, two_calls, ignore)
    project.log.clear()
    run(directory, two_calls, ignore, fresh=True)
    assert project.log[:2] == [("begin batch",), ("cancel",)]
    kept = directory / ".pyboinc/previous/1"
    assert (
        f"the earlier batch is kept in {kept} (pyboinc clean removes it)" in capsys.readouterr().err
    )
    assert sorted_names(kept / "old") == ["1_0.out", "1_1.out"]
    assert sorted_names(directory / "old") == ["2_0.out", "2_1.out"]


def test_fresh_accepts_real_path_in_symlinked_directory(project: Project, directory: Path) -> None:
    (directory / "table.csv").touch()
    link = directory.with_name("link")
    link.symlink_to(directory)
    for fresh in (False, True):
        run(link, two_calls, ignore, fresh=fresh, include=[directory / "table.csv"])
    assert sorted_names(directory / "old") == ["2_0.out", "2_1.out"]


def test_fresh_in_new_directory_is_first_run(
    project: Project, directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run(directory, two_calls, ignore, fresh=True)
    assert "kept" not in capsys.readouterr().err
    assert sorted_names(directory / "old") == ["1_0.out", "1_1.out"]


def test_interrupted_fresh_is_completed_by_next_run(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(directory, two_calls, ignore)
    kill_at(monkeypatch, "set aside", "old/1_1.out")
    with pytest.raises(SimulatedKill):
        run(directory, two_calls, ignore, fresh=True)
    monkeypatch.undo()
    scripted.install(project, monkeypatch)
    handled: list[int] = []
    run(directory, two_calls, handled.append)
    assert handled == [0, 1]
    previous = directory / ".pyboinc/previous"
    assert sorted_names(previous) == ["1", "2"]
    assert sorted_names(previous / "1/old") == ["1_0.out"]
    assert sorted_names(previous / "2/old") == ["1_1.out"]
    assert load_record(directory).abandoned is False


def test_fresh_works_on_corrupt_directory(project: Project, directory: Path) -> None:
    run(directory, two_calls, ignore)
    (directory / ".pyboinc/run.json").write_text("nonsense")
    project.log.clear()
    run(directory, two_calls, ignore, fresh=True)
    assert ("cancel",) not in project.log
    assert sorted_names(directory / "old") == ["2_0.out", "2_1.out"]


def test_fresh_warns_and_continues_if_cancel_fails(
    project: Project,
    directory: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    run(directory, two_calls, ignore)

    def fail(backend: object) -> int:
        raise BackendError("nobody answers")

    monkeypatch.setattr(scripted.Backend, "cancel", fail)
    run(directory, two_calls, ignore, fresh=True)
    stderr = capsys.readouterr().err
    assert "the unfinished jobs of batch 1 are not cancelled: nobody answers" in stderr
    run(directory, two_calls, ignore, fresh=True, quiet=True)
    assert "kept in" not in capsys.readouterr().err


def test_fresh_without_batch_cancels_nothing(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kill_at(monkeypatch, "make calls")
    with pytest.raises(SimulatedKill):
        run(directory, two_calls, ignore)
    monkeypatch.undo()
    scripted.install(project, monkeypatch)
    run(directory, two_calls, ignore, fresh=True)
    assert ("cancel",) not in project.log
    assert not (directory / ".pyboinc/previous").exists()


# ---------------------------------------------------------------- backends by name


def test_third_party_backend_is_loaded_from_entry_point(
    tmp_path: Path, project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    metadata = tmp_path / "installed/theirs-1.0.dist-info"
    metadata.mkdir(parents=True)
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: theirs\nVersion: 1.0\n")
    (metadata / "entry_points.txt").write_text(
        "[pyboinc.backends]\ntheirs = theirs:open_it\nbaseless = theirs:Baseless\n"
    )
    (tmp_path / "installed/theirs.py").write_text("""
from pyboinc.backends import Backend

class Theirs(Backend):
    def start(self):
        return "theirs"

def open_it(directory, settings):
    return Theirs()

class Baseless:
    def __init__(self, directory, settings):
        pass
""")
    monkeypatch.syspath_prepend(tmp_path / "installed")
    backend: Any = find_backend("theirs")(JobDirectory(directory), config.load(directory))
    assert (backend.start(), backend.left_at_clients()) == ("theirs", 0)
    with pytest.raises(ConfigurationError, match=r"no backend 'their'; did you mean 'theirs'"):
        find_backend("their")
    with pytest.raises(ConfigurationError, match=r"backends\.Backend; .* base class to Baseless"):
        find_backend("baseless")(JobDirectory(directory), config.load(directory))


def test_unknown_backend_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match=r"no backend 'xyz' \(there is: boinc, lab, local"):
        find_backend("xyz")
