"""Tests that this PyBOINC works with BOINC projects and app versions from earlier releases.

Each release has run ``tests/support/released/volunteers_and_projects.py``, which recorded a project
that was set up, its keys, an archive signed with them, and an app version.  Volunteers may keep an
app version indefinitely.  A release is identified by its *commit*; ``FIRST`` is the first release,
and ``LATER`` lists the others.  ``unpack(commit, name, directory)`` extracts one of a release's
recordings.  A ``BoincHarness`` is a master's backend together with a stand-in for a BOINC project.
"""

from __future__ import annotations

import re
import shlex
import shutil
import socket
import subprocess
import sys
from hashlib import sha256
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

import pytest
from boinc_project import mariadb
from boinc_project.place import StandIn
from boinc_project.project_directory import make_project, snapshot_tree, start_project
from released.released_data import COMMITS, FIRST, LATER, MADE_WITH, unpack
from runs.cli_apps import run_cli
from runs.masters import Workdir
from servers.contract import BoincHarness
from servers.served_masters import install_keys

from pyboinc import codec
from pyboinc.backends.boinc import scripts
from pyboinc.backends.boinc.checks.quorum_check import check_quorum
from pyboinc.backends.boinc.configuration.daemon_config import validator_command
from pyboinc.backends.boinc.project import Project
from pyboinc.errors import ConfigurationError
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.shipping.archive.zip_writer import uncompressed_zip


@pytest.fixture(params=COMMITS)
def commit(request: pytest.FixtureRequest) -> str:
    """The commit of each release in turn, unless the test selects some with ``parametrize``."""
    return str(request.param)


def put_scripts(released: Path, project: Path) -> None:
    """Copy the daemons' scripts from the *released* project into *project*.

    They name the Python that the release ran on (``MADE_WITH``), which is replaced by ours.
    """
    for script in (released / "bin").glob("pyboinc_*"):
        text = script.read_text().replace(MADE_WITH, sys.executable)
        (project / "bin" / script.name).write_text(text)


def test_setup_upgrades_and_removes_released_project(
    commit: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "server")
    project = unpack(commit, "project", tmp_path)
    before = snapshot_tree(project)
    flags = ("--yes",)
    assert run_cli("setup", project, *flags).exit_code == 0
    changed = {name for name, entry in snapshot_tree(project).items() if entry != before.get(name)}
    changed = {name for name in changed if not name.startswith("config.xml.before")}
    setup_files = {"config.xml", "pyboinc/setup.json", *(f"bin/{name}" for name in scripts.NAMES)}
    setup_files |= {"pyboinc/README", "templates/pyboinc_out"}
    assert changed <= setup_files | {"keys/code_sign_private"}  # setup changes this file's mode
    assert "There is nothing to do." in run_cli("setup", project, *flags).output
    assert run_cli("setup", project, "--remove", "--force", "--yes").exit_code == 0
    remaining = snapshot_tree(project)
    # `unpack` has rewritten the paths in config.xml, so setup does not recognize the text as its
    # own, and saves a backup before editing it.  That backup includes what the old setup added.
    # `--remove` takes those additions out of config.xml, so the two differ and the backup is kept.
    remaining_without_backups = {
        name for name in remaining if not name.startswith("config.xml.before")
    }
    # Beyond a new project's files, only the logs of the test's fake BOINC programs may remain.
    assert remaining_without_backups - snapshot_tree(
        start_project(make_project(tmp_path / "new"))
    ).keys() <= {
        "calls",
        "database",
    }
    backups = {name.partition(".before")[0]: name for name in before if ".before" in name}
    assert [remaining[name] for name in backups] == [before[backup] for backup in backups.values()]


@pytest.mark.parametrize("validator", ["trivial", "bitwise"])
def test_setup_with_pending_jobs_loses_nothing(tmp_path: Path, validator: str) -> None:
    """Setup upgrades the output template and the validator while jobs are waiting.

    Job 0 squares 2.  Job 1 fails, because the harness's slave raises on the input 13.  Its first
    instance has the old template, and ends as a client error (3 in BOINC's column ``outcome``).
    Its second instance has the new one, and is rejected by the validator (6 in that column).
    """
    mariadb.require()
    harness = BoincHarness(tmp_path / "job")
    root = harness.project.root
    template = root / "templates/pyboinc_out"
    record = root / "pyboinc/setup.json"
    harness.project.set_up(validator=validator)
    # Restore the output template and the validator command that the releases wrote.
    current_template = template.read_bytes()
    released_template = re.sub(rb" *<(optional|report_immediately)/>\n", b"", current_template)
    template.write_bytes(released_template)
    digests = [sha256(text).hexdigest() for text in (current_template, released_template)]
    record.write_text(record.read_text().replace(*digests))
    command = validator_command("pyboinc", validator)
    released_command = f"sample_{validator}_validator"
    released_command += " -d 3 --app pyboinc --max_granted_credit 100000"
    for path in (root / "config.xml", record):
        path.write_text(path.read_text().replace(command, released_command))
    try:
        harness.call(2, 13)
        harness.open()
        harness.submit()
        harness.world.daemons()
        harness.project.set_up()
        assert template.read_bytes() == current_template
        assert f"<cmd>{command}</cmd>" in (root / "config.xml").read_text()
        harness.finish()
        assert harness.outcomes()["0.out"] == 4
        assert [attempt.outcome for attempt in harness.failure("1").attempts] == [
            "client error"
        ] * 2
        query = "select outcome from result where hostid<>0 and outcome<>1 order by id"
        assert harness.project.select(query) == [(3,), (6,)]
    finally:
        harness.close()
        StandIn.close_all()


@pytest.mark.parametrize("commit", [FIRST])
def test_quorum_is_rejected_until_setup_is_rerun(
    commit: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "server")
    root = unpack(commit, "project", tmp_path)
    project = Project(root, "pyboinc")
    with pytest.raises(ConfigurationError, match="agree with itself") as caught:
        check_quorum(project, 2)
    advice = str(caught.value).partition("its owner must run: ")[2]
    command = shlex.split(advice.partition(";")[0])
    assert command[:3] == ["pyboinc", "setup", str(root)]
    assert run_cli(*command[1:], "--yes").exit_code == 0
    check_quorum(project, 2)


@pytest.mark.parametrize("commit", LATER)
def test_quorum_works_without_rerunning_setup(
    commit: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    mariadb.require()
    released = unpack(commit, "project", tmp_path / "released")
    check_quorum(Project(released, "pyboinc"), 2)
    harness = BoincHarness(tmp_path / "job", quorum=2)
    try:
        harness.project.set_up(validator="script")
        harness.project.add_app_version()
        put_scripts(released, harness.project.root)
        harness.call(2, 3)
        harness.open()
        harness.submit()
        harness.wait_for_outcomes(2)
        assert harness.outcomes() == {"0.out": 4, "1.out": 9}
        assert "setup" not in capfd.readouterr().err
    finally:
        harness.close()
        StandIn.close_all()


@pytest.mark.parametrize("commit", [FIRST])
def test_batch_with_quorum_resumes(
    commit: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """A first-release project may send two instances of a job to one host, defeating a quorum.

    A batch that is already running only gets a warning about that.  A new batch is refused.
    """
    mariadb.require()
    released = unpack(commit, "project", tmp_path / "released")
    harnesses = [BoincHarness(tmp_path / name, quorum=2) for name in ("begun", "new")]
    begun, new = harnesses
    try:
        begun.project.set_up(validator="script")
        begun.call(2)
        begun.open()
        begun.submit()
        begun.wait_for_outcomes(1)
        begun.kill()

        assert "one_result_per_host_per_wu" not in (released / "config.xml").read_text()
        config = begun.project.root / "config.xml"
        config.write_text(re.sub("<one_result_per_host_per_wu>.*", "", config.read_text()))
        put_scripts(released, begun.project.root)

        begun.call(3, 4)
        capfd.readouterr()
        begun.open()
        begun.submit()
        begun.wait_for_outcomes(3)
        assert begun.outcomes() == {"0.out": 4, "1.out": 9, "2.out": 16}
        stderr = capfd.readouterr().err
        assert stderr.count("agree with itself; its owner must run: pyboinc setup ") == 1
        assert "this batch is already under way, so it continues" in stderr
        new.call(2)
        with pytest.raises(ConfigurationError, match="agree with itself"):
            new.open()
    finally:
        for harness in harnesses:
            harness.close()
        StandIn.close_all()


def test_released_daemon_scripts_still_work(commit: str, tmp_path: Path) -> None:
    project = unpack(commit, "project", tmp_path)
    for name in ("pyboinc_validate", "pyboinc_compare"):
        script = project / "bin" / name
        script.write_text(script.read_text().replace(MADE_WITH, sys.executable))
    # "every_name" is a recorded job directory with a finished batch; it supplies valid outputs.
    jobs = unpack(commit, "every_name", tmp_path)
    (project / "pyboinc/batches/1").write_text(f"{jobs}/new\n")
    (project / "tmp_server").mkdir(exist_ok=True)  # a project that has never run lacks it

    def upload(number: int, output: bytes) -> str:
        name = f"../upload/pyb_1_{number}_0_r1_0"
        (project / "tmp_server" / name).write_bytes(output)
        return name

    def run_script(script: str, *arguments: str) -> int:
        command = ["sh", f"../bin/{script}", *arguments]
        return subprocess.run(command, cwd=project / "tmp_server", check=False).returncode

    outputs = [(jobs / f"old/1_{number}.out").read_bytes() for number in (1, 2)]
    first, second = (upload(number, output) for number, output in enumerate(outputs, 1))
    assert run_script("pyboinc_validate", first) == 0
    assert run_script("pyboinc_validate", upload(0, b"garbage")) == 1
    assert run_script("pyboinc_compare", first, first) == 0
    assert run_script("pyboinc_compare", first, second) == 1
    (jobs / "old/1_1.out").unlink()  # a handled output would not be delivered again
    assert run_script("pyboinc_assimilate", "12", first) == 0
    assert (jobs / "new/1_1.out").read_bytes() == outputs[0]


def test_signed_archives_are_compatible_both_ways(
    commit: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A released app version runs a newly signed archive, and the current code runs an old one."""
    workdir = unpack(commit, "volunteers", tmp_path)
    types = module_from_spec(spec_from_file_location("app_types", workdir / "app_types.py"))
    monkeypatch.setitem(sys.modules, "app_types", types)
    types.__spec__.loader.exec_module(types)
    public_key = workdir / "pyboinc_public_key"
    files = {name: (workdir / name).read_bytes() for name in ("app_slave.py", "app_types.py")}
    (workdir / "today.zip").write_bytes(uncompressed_zip(files))
    key = workdir / "pyboinc_private_key.pem"
    assert run_cli("sign", "--yes", "--key", key, workdir / "today.zip").exit_code == 0
    (app_version,) = workdir.rglob("pyboinc_*_python3")
    volunteer = ("-m", "pyboinc.slave.volunteer", "--public-key", public_key)
    for archive, program in (("today.signed", (app_version,)), ("slave.zip", volunteer)):
        slot = workdir / f"slot for {archive}"
        slot.mkdir()
        shutil.copy(workdir / archive, slot / "slave.zip")
        (slot / "in").write_bytes(codec.encode(types.Input(7)))
        run = subprocess.run(
            [sys.executable, *program], cwd=slot, capture_output=True, text=True, check=False
        )
        assert (run.returncode, run.stderr) == (0, "")
        output = codec.decode((slot / "out").read_bytes(), codec.Registry.from_modules([types]))
        assert output == types.Output(49)


POOL = """
from pathlib import Path
from pyboinc import Executor, pyboinc_fraction_done

HERE = Path(__file__).resolve().parent

class Point:
    def __init__(self, x):
        self.x = x

def moved(x, path):
    pyboinc_fraction_done(0.5)
    return Point(x + int((HERE / "step.txt").read_text())), path

if __name__ == "__main__":
    with Executor(backend="local", serve="127.0.0.1:0", workers=1) as pool:
        print(pool.submit(moved, 4, HERE / "step.txt").result()[0].x)
"""


@pytest.fixture(scope="module")
def pool(tmp_path_factory: pytest.TempPathFactory) -> Workdir:
    """A job directory in which the current PyBOINC has run one call of a pool."""
    workdir = Workdir(tmp_path_factory.mktemp("pool") / "job", {"fit.py": POOL, "step.txt": "3"})
    install_keys(workdir / ".pyboinc/local")
    run = workdir.run(command=[sys.executable, "fit.py"])
    assert run.stdout == "7\n", run.stderr
    return workdir


def test_released_app_version_runs_current_pool_calls(
    commit: str, pool: Workdir, tmp_path: Path
) -> None:
    """This works because a pool's archive includes the PyBOINC code that its calls need."""
    released = unpack(commit, "volunteers", tmp_path)
    directory = JobDirectory(pool, read_only=True)
    directory.load()
    call = directory.spool.call(0)

    slot = released / "slot"
    slot.mkdir()
    shutil.copy(directory.bundle_path(call.bundle), released / "pool.zip")
    key = released / "pyboinc_private_key.pem"
    assert run_cli("sign", "--yes", "--key", key, released / "pool.zip").exit_code == 0
    shutil.copy(released / "pool.signed", slot / "slave.zip")
    (slot / "in").write_bytes(directory.spool.data(call))
    directory.close()
    (app_version,) = released.rglob("pyboinc_*_python3")
    run = subprocess.run(
        [sys.executable, app_version], cwd=slot, capture_output=True, text=True, check=False
    )
    assert (run.returncode, run.stderr) == (0, "")
    (output,) = pool.path.glob("old/*_0.out")
    assert (slot / "out").read_bytes() == output.read_bytes()
