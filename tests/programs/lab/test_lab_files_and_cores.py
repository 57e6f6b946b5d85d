"""Tests how a lab receives large files, and how it shares computers among jobs with many cores."""

from __future__ import annotations

import os
from hashlib import sha256
from urllib.request import urlopen

import pytest
from pools.hostile_outputs import output_with
from runs.masters import Workdir, finish
from servers.lab_bench import finish_tasks, tasks_of
from servers.lab_site import LabSite, OfficeComputer, start_master

from pyboinc.errors import BackendError
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.jobs.jobdir.archive_store import ListedFiles
from pyboinc.jobs.project.policy import STICKY_SECONDS
from pyboinc.lab.backend.api_client import RequestTooLarge
from pyboinc.lab.backend.large_file_sender import LargeFileSender
from pyboinc.lab.server.members.large_uploads import LargeUploads
from pyboinc.lab.server.members.master_requests import LargeFileUpload, StagedData
from pyboinc.slave.large_files import CHUNK_BYTES, LargeFile

CONTENT = bytes(range(256)) * (9 * CHUNK_BYTES // 256)
DIGEST = sha256(CONTENT).hexdigest()
FILE = LargeFile("data.bin", DIGEST, len(CONTENT), False, False)

MASTER = """
from pyboinc import pyboinc_call, pyboinc_master

pyboinc_master(
    lambda: pyboinc_call("app_slave.py", 0, include=["data.bin"], cores=2),
    lambda output, job: print(output, job.files["a.txt"].read_text()),
    outputs=["*.txt"],
)
"""


def job_directory(path):
    (path / ".pyboinc").mkdir(parents=True, exist_ok=True)
    return JobDirectory(path)


def upload(directory, data, offset=0):
    fields = LargeFileUpload(digest=DIGEST, size=len(CONTENT), offset=offset, name="data.bin")
    return LargeUploads(directory).add(fields, [data])


def bytes_sent(tmp_path, at_lab):
    """Let a master send ``CONTENT`` to the batch *at_lab*; return how many bytes that takes."""
    own = job_directory(tmp_path / "master/job")
    upload(own, CONTENT)
    own.archives.listed_files = lambda archive: ListedFiles((FILE,))
    sizes = []

    def post(route, fields, data):
        sizes.append(len(data))
        return {"received": upload(at_lab, data, fields["offset"])}

    LargeFileSender(own, post, post).send_for("archive")
    assert at_lab.large_files.path_of(DIGEST).read_bytes() == CONTENT
    return sum(sizes)


def test_upload_continues_after_a_restart_of_master_and_lab(tmp_path):
    at_lab = job_directory(tmp_path / "ann/1")
    upload(at_lab, CONTENT[:1000])
    assert upload(at_lab, CONTENT[:1000]) == 1000, "a repeated request changes nothing"
    assert bytes_sent(tmp_path, at_lab) == len(CONTENT) - 1000


@pytest.mark.parametrize(("person", "expected"), [("ann", 0), ("bob", len(CONTENT))])
def test_only_batches_of_one_person_share_a_file(tmp_path, person, expected):
    upload(job_directory(tmp_path / "ann/1"), CONTENT)
    assert bytes_sent(tmp_path, job_directory(tmp_path / person / "2")) == expected


def stage(tmp_path, uploads, limit, is_refused):
    """Stage ``CONTENT`` through a line that refuses or cuts off more than *limit* bytes."""

    def post(route, fields, data):
        if route != "large":
            return uploads.use_staged(StagedData(**fields["staged"]))
        if len(data) <= limit:
            return {"received": uploads.add(LargeFileUpload(**fields), [data])}
        if is_refused:
            raise RequestTooLarge("the lab")
        return None

    sender = LargeFileSender(job_directory(tmp_path / "own"), post, post)
    return sender.post("archive", {}, CONTENT, "the code")


@pytest.mark.parametrize("is_refused", [True, False])
def test_parts_shrink_until_they_get_through(tmp_path, is_refused):
    at_lab = job_directory(tmp_path / "ann/1")
    uploads = LargeUploads(at_lab)
    staged = stage(tmp_path, uploads, 300_000, is_refused)
    assert staged.read_bytes() == CONTENT
    assert at_lab.large_files.find(FILE.stored_name) is None, "hosts cannot download it"
    uploads.discard_used_data()
    assert os.listdir(staged.parent) == []


def test_proxy_that_refuses_the_smallest_part_ends_the_upload(tmp_path):
    with pytest.raises(RequestTooLarge):
        stage(tmp_path, LargeUploads(job_directory(tmp_path / "ann/1")), 1000, is_refused=True)


def test_damaged_upload_is_discarded(tmp_path):
    at_lab = job_directory(tmp_path / "ann/1")
    with pytest.raises(BackendError, match=r"data\.bin was damaged on its way to the lab"):
        upload(at_lab, CONTENT[::-1])
    assert bytes_sent(tmp_path, at_lab) == len(CONTENT)


def test_lab_and_computers_remove_a_file_two_days_after_its_batch(bench, monkeypatch):
    batch = bench.submit("ann", 1)
    upload(batch.directory, CONTENT)
    client = bench.client(more=f"<file_info>\n<name>{FILE.stored_name}</name>\n</file_info>\n")
    bench.call(batch.retire)
    bench.call(batch.remove_expired_files)
    assert "delete_file_info" not in client.ask()

    monkeypatch.setattr(type(batch), "last_used", bench.now - STICKY_SECONDS - 60)
    bench.call(batch.remove_expired_files)
    assert os.listdir(batch.directory.large_files.directory) == []
    assert f"<delete_file_info>{FILE.stored_name}<" in client.ask()


def test_people_get_equal_cores_and_no_computer_is_overfull(bench):
    wide = bench.submit("ann", 40, cores=4)
    narrow = bench.submit("bob", 160)
    client = bench.client(cpus=4)
    used = {wide: 0, narrow: 0}
    for _ in range(20):
        client.ask(seconds=1000)
        cores = {wide: 4 * len(tasks_of(wide, client)), narrow: len(tasks_of(narrow, client))}
        assert not cores[wide] or sum(cores.values()) == 4
        for batch in used:
            used[batch] += cores[batch]
        bench.wait(600)
        finish_tasks(client, elapsed=600)

    assert 0.6 < used[wide] / used[narrow] < 1.6


def test_files_travel_from_a_master_to_a_computer_and_back(tmp_path):
    lab = LabSite(tmp_path)
    try:
        workdir = Workdir(tmp_path / "job", {"app_master.py": MASTER})
        (workdir / "data.bin").write_bytes(CONTENT)
        master = start_master(workdir, lab.invite("ann"))
        client = OfficeComputer(lab.address, lab.password, 1).client_with_tasks(master)
        ((name, task),) = client.tasks.items()
        (url,) = (url for url in task.files.values() if FILE.stored_name in url)
        with urlopen(url, timeout=60) as download:
            assert download.read() == CONTENT

        client.finish(name, output_with({"a.txt": b"a file"}))
        client.ask(seconds=0)
        assert finish(master).stdout == "666 a file\n"
    finally:
        lab.kill()
