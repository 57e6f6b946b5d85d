"""Tests that a lab streams large uploads to disk, instead of holding them in memory.

The test acts as a master, which posts to the lab's API under ``door/TOKEN/``, where the token
identifies its batch.  It also acts as a host.  Each upload has 64 MB;
``PYBOINC_TEST_UPLOAD_MB=1024`` sends the largest ones that a lab accepts.
"""

from __future__ import annotations

import json
import os
import re
import resource
import signal
import zlib
from collections.abc import Iterator
from contextlib import closing
from hashlib import md5, sha256
from http.client import HTTPConnection
from itertools import chain, repeat
from pathlib import Path
from urllib.parse import urlsplit

from job_hosts.fake_client import Report
from servers.lab_site import LabSite, OfficeComputer, key_of
from servers.master_requests import (
    ARCHIVE,
    BEGIN,
    CALLS,
    START,
    MasterRequest,
    call_header,
    header_line,
)

MEGABYTES = int(os.environ.get("PYBOINC_TEST_UPLOAD_MB", "64"))
CHUNK = bytes(2**20 - 1)  # under 1 MB, so that 1024 chunks and a header fit the lab's limit
SIZE = MEGABYTES * len(CHUNK)
MEMORY_CAP = 400_000_000
TOKEN = "a" * 32


def content() -> Iterator[bytes]:
    return repeat(CHUNK, MEGABYTES)


def hexdigest(digest) -> str:
    for chunk in content():
        digest.update(chunk)
    return digest.hexdigest()


def peak_memory(pid: int) -> int:
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) * 1024


def post(url: str, chunks: Iterator[bytes], key: str = "") -> bytes:
    address = urlsplit(url)
    with closing(HTTPConnection(address.netloc, timeout=120)) as connection:
        connection.request("POST", address.path, chunks, {"Authorization": f"Bearer {key}"})
        response = connection.getresponse()
        body = response.read()
    assert response.status == 200, body
    return body


def test_uploads_are_not_held_in_memory(tmp_path: Path) -> None:
    lab = LabSite(tmp_path)
    try:
        resource.prlimit(lab.process.pid, resource.RLIMIT_DATA, (MEMORY_CAP, MEMORY_CAP))
        key = key_of(lab.invite("ann"))

        def send(request: MasterRequest, *data: Iterator[bytes]) -> None:
            url = f"{lab.address.url}door/{TOKEN}/{request.action}"
            post(url, chain([request.body], *data), key)

        for request in (BEGIN, ARCHIVE, START):
            send(request)
        before = peak_memory(lab.process.pid)

        # The master uploads a large archive and a large package.
        digest = hexdigest(sha256())
        send(MasterRequest("archive", {"digest": digest}), content())
        send(MasterRequest("wheel", {}), content())

        # It submits a call with a large input.
        crc32 = 0
        for chunk in content():
            crc32 = zlib.crc32(chunk, crc32)
        header = header_line(call_header(0, SIZE, f"{crc32:08x}"))
        fields = CALLS.fields | {"last": 1, "settled": {}, "max_output": SIZE}
        send(MasterRequest("calls", fields, header), content(), iter([b"\n"]))

        # A host gets the job, and downloads the input.
        client = OfficeComputer(lab.address, lab.password, 1).client_with_tasks(lab.process)
        ((name, task),) = client.tasks.items()
        with closing(HTTPConnection(urlsplit(task.files["in"]).netloc)) as connection:
            connection.request("GET", urlsplit(task.files["in"]).path)
            download = connection.getresponse()
            assert sum(map(len, iter(lambda: download.read(2**20), b""))) == SIZE

        # It uploads a large output.  The fake client is given an empty one, to which the test
        # appends the content.  Its report then needs the MD5 of that content in place of the empty
        # one.
        output_md5 = hexdigest(md5())
        scheduler = client.post
        client.post = lambda url, head: post(url, chain([head], content()))
        assert "<status>0<" in client.upload(name, b"", nbytes=SIZE, md5_cksum=output_md5)
        client.reports.append(Report(name, output=b""))
        scheduler("cgi", client.request().replace(md5().hexdigest().encode(), output_md5.encode()))

        # The master fetches the outcome.
        news = {"received": [], "named_counts": {}, "seconds": 0}
        url = f"{lab.address.url}door/{TOKEN}/news"
        reply = post(url, iter([MasterRequest("news", news).body]), key)
        assert json.loads(reply[: reply.index(b"\n")])["outcomes"] == [["1_0.out", SIZE]]

        after = peak_memory(lab.process.pid)
        print(f"peak memory: {before:,} bytes before the uploads, {after:,} after")
        assert after - before < SIZE / 3
        stored = [
            *lab.workdir.path.glob(f"**/bundles/{digest}.zip"),
            *lab.workdir.path.glob("wheels/*"),
        ]
        assert [path.stat().st_size for path in stored] == [SIZE, SIZE]
    finally:
        lab.kill(signal.SIGTERM)
