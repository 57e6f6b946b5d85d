"""Tests large input files and output files on a BOINC project.

The project is a stand-in with a real database, whose ``world`` plays the daemons and the hosts.  To
*stage* a file is to put it into the project's download directory.  A host keeps a *sticky* file
after its job has ended.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Callable, Iterator, Sequence
from hashlib import md5, sha256
from pathlib import Path
from types import SimpleNamespace

import pytest
from boinc_project.masters import BoincWorkdir
from runs.cli_apps import run_cli
from servers.contract import BoincHarness

from pyboinc import codec
from pyboinc.errors import BackendError, ConfigurationError
from pyboinc.shipping.archive import large_files, packing
from pyboinc.slave.large_files import MAX_LARGE_FILES, stored_name

SubmitBatch = Callable[..., BoincHarness]

REFERENCE = b"reference " * 300_000
REFERENCE_NAME = stored_name(sha256(REFERENCE).hexdigest())

MASTER = """
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    pyboinc_call("app_slave.py", 9)

def handle(output, job):
    print("answer", output, job.files["start.txt"].read_text())

pyboinc_master(make_calls, handle, include=["reference.bin"], outputs=["*.txt"])
"""
SLAVE = """
from pathlib import Path
from pyboinc import pyboinc_get_input, pyboinc_return_output

data = Path("reference.bin").read_bytes()
Path("start.txt").write_bytes(data[: pyboinc_get_input()])
pyboinc_return_output(len(data))
"""


@pytest.fixture
def harness(submit_batch: SubmitBatch) -> BoincHarness:
    """A batch without jobs, at a project with a current app version."""
    harness = submit_batch()
    harness.project.install_app_version()
    return harness


def pack(
    harness: BoincHarness, call_files: Sequence[bytes] = (), outputs: Sequence[str] = ()
) -> str:
    """Store an archive that lists reference.bin and the *call_files*; return its digest."""
    reference = harness.path / "reference.bin"
    reference.write_bytes(REFERENCE)
    packed = packing.pack(harness.path, "app_slave.py", outputs=outputs)
    paths = {f"part{index}": harness.path / f"part{index}" for index in range(len(call_files))}
    for path, content in zip(paths.values(), call_files, strict=True):
        path.write_bytes(content)
    # A master would leave so small a file inside the archive.
    sources = {
        **large_files.describe(harness.path, {reference.name: reference}),
        **large_files.describe(harness.path, paths, is_of_call=True),
    }
    large_files.store(sources, harness.directory)
    variant = packed.with_call_files(sources)
    harness.directory.archives.add(variant.digest, variant.data)
    return variant.digest


def call(harness: BoincHarness, *archives: str) -> None:
    """Commit one call for each of the *archives*."""
    spool = harness.directory.spool
    for digest in archives:
        spool.append("app_slave.py", digest, 1, {}, codec.encode(1))
        harness.inputs.append(1)
    spool.sync()
    harness.directory.journal.commit_calls(1, len(spool))


def submit(harness: BoincHarness, *archives: str) -> None:
    call(harness, *archives)
    harness.submit()


def resume(harness: BoincHarness) -> None:
    harness.open()
    harness.submit()


def staged(harness: BoincHarness) -> set[str]:
    return {name for name in harness.project.downloads() if "pyb_large_" in name}


def flags_of_large_files(harness: BoincHarness) -> list[dict[str, list[str]]]:
    """Return the flags of each workunit's large files, by the files' names."""
    return [
        {
            match[0]: re.findall(r"<(\w+)/>", info)
            for info in re.findall("<file_info>(.*?)</file_info>", xml.decode(), re.DOTALL)
            if (match := re.search(r"pyb_large_\w+", info))
        }
        for (xml,) in harness.project.select("select xml_doc from workunit order by id")
    ]


def test_job_reads_a_large_file_and_returns_a_file_that_passes_the_validator(
    harness: BoincHarness, tmp_path: Path
) -> None:
    harness.project.set_up(validator="script")
    files = {"app_master.py": MASTER, "app_slave.py": SLAVE}
    workdir = BoincWorkdir(tmp_path / "program", harness.project, files)
    (workdir / "reference.bin").write_bytes(REFERENCE)
    os.truncate(workdir / "reference.bin", 65_000_000)  # too much for an archive
    harness.world.compute = None
    with harness.world.at_work():
        run = workdir.run()
    assert (run.code, run.stdout) == (0, "answer 65000000 reference\n"), run.stderr
    assert (len(flags_of_large_files(harness)[0]), staged(harness)) == (1, set())


def test_large_file_is_staged_with_its_checksum_and_outlives_its_jobs(
    harness: BoincHarness,
) -> None:
    progress = []
    archive = pack(harness)
    harness.directory.large_files.show_progress = lambda *report: progress.append(report)
    submit(harness, archive, archive)
    harness.wait_for_outcomes(2)
    harness.world.settle()

    path = harness.world.download(REFERENCE_NAME)
    assert path.read_bytes() == REFERENCE
    assert Path(f"{path}.md5").read_text() == f"{md5(REFERENCE).hexdigest()} 3000000\n"
    assert flags_of_large_files(harness) == 2 * [{REFERENCE_NAME: ["no_delete", "sticky"]}]
    assert progress.count(("staging reference.bin", 3_000_000, 3_000_000)) == 1


def test_edited_slave_does_not_stage_the_file_again(harness: BoincHarness) -> None:
    submit(harness, pack(harness))
    before = harness.world.download(REFERENCE_NAME).stat()
    with open(harness.path / "app_slave.py", "a") as slave:
        slave.write("edited = True\n")
    harness.open()
    harness.use_archive("app_slave.py", pack(harness))
    harness.submit()
    after = harness.world.download(REFERENCE_NAME).stat()
    assert harness.project.workunits() == ["pyb_1_0", "pyb_1_0_1"]
    assert (after.st_ino, after.st_mtime_ns) == (before.st_ino, before.st_mtime_ns)


def test_file_of_a_call_is_sticky_only_if_several_jobs_need_it(harness: BoincHarness) -> None:
    shared, own = (stored_name(sha256(content).hexdigest()) for content in (b"shared", b"own"))
    submit(harness, pack(harness, [b"own", b"shared"]), pack(harness, [b"shared"]))
    sticky = {name: ["no_delete", "sticky"] for name in (REFERENCE_NAME, shared)}
    assert flags_of_large_files(harness) == [{**sticky, own: ["no_delete"]}, sticky]


def test_job_may_have_the_most_large_files_together_with_cores(harness: BoincHarness) -> None:
    harness.project.set_up(cores=2)
    submit(harness, pack(harness, [b"%d" % number for number in range(MAX_LARGE_FILES - 1)]))
    assert list(map(len, flags_of_large_files(harness))) == [MAX_LARGE_FILES]


@pytest.mark.parametrize("new_disk", [1_006_000_000, 5e9])
def test_disk_bound_includes_the_large_files_after_the_limit_has_changed(
    harness: BoincHarness, new_disk: float
) -> None:
    """With the first limit, the old row looks like the up-to-date row of a job without files."""
    submit(harness, pack(harness))
    harness.call(2)
    harness.submit()
    query = "select rsc_disk_bound from workunit order by id"
    (with_file,), (without,) = harness.project.select(query)
    assert with_file - without == 6e6

    harness.directory.run_record.limits["disk"] = new_disk
    resume(harness)
    increase = new_disk - 1e9
    assert harness.project.select(query) == [(with_file + increase,), (without + increase,)]


def test_trial_of_a_held_job_has_its_large_files(harness: BoincHarness) -> None:
    (harness.path / "app_slave.py").write_text("import polars\n")
    archive = pack(harness)
    harness.directory.archives.add(archive, harness.directory.archives.read(archive), ["polars"])
    submit(harness, archive)
    held, trial = harness.project.select("select rsc_disk_bound from workunit order by id")
    assert held == trial
    assert [list(files) for files in flags_of_large_files(harness)] == 2 * [[REFERENCE_NAME]]


def test_resumed_master_replaces_a_copy_that_was_cut_short(harness: BoincHarness) -> None:
    submit(harness, pack(harness))
    path = harness.world.download(REFERENCE_NAME)
    path.rename(path.with_name(f".{path.name}.tmp")).write_bytes(REFERENCE[:1000])
    resume(harness)
    assert path.read_bytes() == REFERENCE
    assert staged(harness) == {REFERENCE_NAME, f"{REFERENCE_NAME}.md5"}


@pytest.mark.parametrize(
    ("beginning", "chunks_read"),
    [(REFERENCE[:-1], 1), (REFERENCE, 0), (bytes(len(REFERENCE) - 1), 4), (REFERENCE * 2, 3)],
    ids=["intact", "complete", "damaged", "too long"],
)
def test_interrupted_copy_continues_unless_it_is_damaged(
    harness: BoincHarness, beginning: bytes, chunks_read: int
) -> None:
    submit(harness, pack(harness))
    path = harness.world.download(REFERENCE_NAME)
    path.rename(path.with_name(f".{path.name}.tmp")).write_bytes(beginning)
    os.unlink(f"{path}.md5")
    progress = []
    harness.open()
    harness.directory.large_files.show_progress = lambda *report: progress.append(report)
    harness.submit()

    assert len(progress) == chunks_read
    assert path.read_bytes() == REFERENCE
    assert Path(f"{path}.md5").read_text() == f"{md5(REFERENCE).hexdigest()} 3000000\n"


def test_last_batch_that_needs_a_large_file_removes_it(
    harness: BoincHarness, submit_batch: SubmitBatch
) -> None:
    other = submit_batch()
    submit(harness, pack(harness, [b"own"]))
    submit(other, pack(other))
    for ending, left in ((harness, {REFERENCE_NAME, f"{REFERENCE_NAME}.md5"}), (other, set())):
        ending.backend.cancel()
        ending.directory.run_record.abandoned = True
        ending.backend.close()
        assert staged(harness) == left


def test_removal_of_the_setup_removes_large_files(harness: BoincHarness) -> None:
    submit(harness, pack(harness))
    result = run_cli("setup", harness.project.root, "--remove", "--force", "--yes")
    assert result.exit_code == 0, result.output
    assert (staged(harness), harness.project.pyboinc_folder.exists()) == (set(), False)


def test_file_that_would_fill_the_projects_disk_is_refused(
    harness: BoincHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    call(harness, pack(harness))
    with monkeypatch.context() as patch:
        nearly_full = SimpleNamespace(f_blocks=10**6, f_bavail=5000, f_frsize=1000)
        patch.setattr(os, "statvfs", lambda path: nearly_full)
        with pytest.raises(BackendError, match=r"reference\.bin needs 3 MB .*download, but"):
            harness.submit()
    assert (harness.project.workunits(), staged(harness)) == ([], set())
    resume(harness)
    assert harness.project.workunits() == ["pyb_1_0"]


def test_copy_that_finds_the_disk_full_leaves_nothing_behind(
    harness: BoincHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_halfway(*arguments: object) -> Iterator[bytes]:
        yield REFERENCE[:1000]
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    call(harness, pack(harness))
    monkeypatch.setattr(harness.directory.large_files, "read", fail_halfway)
    with pytest.raises(BackendError, match="can not be staged: No space left on device; fix"):
        harness.submit()
    assert (harness.project.workunits(), staged(harness)) == ([], set())


def test_released_app_version_gets_no_slave_with_programs(submit_batch: SubmitBatch) -> None:
    harness = submit_batch()
    harness.project.install_app_version(is_released=True)
    packed = packing.pack(harness.path, "app_slave.py", programs=["bc"])
    harness.directory.archives.add(packed.digest, packed.data)
    with pytest.raises(ConfigurationError, match=r"has the setting programs, .* too old"):
        submit(harness, packed.digest)


def test_released_app_version_gets_ordinary_jobs_but_none_with_large_files(
    submit_batch: SubmitBatch,
) -> None:
    harness = submit_batch()
    harness.project.install_app_version(is_released=True)
    harness.call(2)
    harness.submit()
    refusal = r"has large files, .* too old: 1\.0/x86_64-pc-linux-gnu; .* build --version 1\.1 "
    with pytest.raises(ConfigurationError, match=refusal):
        submit(harness, pack(harness))
    assert (harness.project.workunits(), staged(harness)) == (["pyb_1_0"], set())
    report = run_cli("doctor", "--project", harness.project.root).output
    assert "or several cores are refused, because of 1.0/x86_64-pc-linux-gnu" in report

    harness.project.install_app_version("1.1")
    resume(harness)
    assert harness.project.workunits() == ["pyb_1_0", "pyb_1_1"]


def test_batch_with_output_files_is_not_created_for_a_released_app_version(
    submit_batch: SubmitBatch, tmp_path: Path
) -> None:
    project = submit_batch().project
    project.install_app_version(is_released=True)
    files = {"app_master.py": MASTER.replace('include=["reference.bin"], ', "")}
    run = BoincWorkdir(tmp_path / "program", project, files).run()
    assert (run.code, project.select("select count(*) from batch")) == (2, [(1,)])
    assert "a job has output files, for which these app versions" in run.stderr


def test_output_files_are_refused_if_the_validator_has_an_older_pyboinc(
    harness: BoincHarness, tmp_path: Path
) -> None:
    harness.project.set_up(validator="script")
    old_python = tmp_path / "python"
    old_python.write_text("#!/bin/sh\nexit 1\n")
    old_python.chmod(0o755)
    script = harness.project.root / "bin/pyboinc_validate"
    script.write_text(re.sub("(?m)^python=.*", f"python={old_python}", script.read_text()))
    with pytest.raises(ConfigurationError, match="python has an older PyBOINC, or none; its owner"):
        submit(harness, pack(harness, outputs=["*.h5"]))

    old_python.unlink()  # as if the daemons ran on another computer
    resume(harness)
    assert harness.project.workunits() == ["pyb_1_0"]


def test_user_is_told_once_if_the_project_accepts_less_than_max_output(
    harness: BoincHarness, capsys: pytest.CaptureFixture[str]
) -> None:
    harness.project.set_up(output_limit=1_000_000)
    submit(harness, pack(harness, outputs=["*.h5"]), pack(harness, outputs=["*.png"]))
    assert capsys.readouterr().err.count("but the project accepts only 1 MB from a job") == 1
