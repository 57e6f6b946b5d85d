"""Every request to a lab or a served project is validated before its handler sees it.

The servers are real processes.  The lab has two members: "owner", who has a batch, and "other".
Masters send their requests to ``/door/TOKEN/ACTION``, where the *token* identifies the batch.
``CONVERSATION`` lists valid requests of a master, in a working order.

The last tests are fuzz tests, which send randomly mutated requests.  ``PYBOINC_TEST_REQUESTS=N``
sets how many each of them sends.
"""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Iterator
from hashlib import sha256
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from job_hosts.fake_client import Report
from msgspec import inspect
from servers.master_requests import (
    ARCHIVE,
    BEGIN,
    CALLS,
    CONVERSATION,
    DIGEST,
    LOOK_UP,
    PACKAGES,
    MasterRequest,
    command,
    query,
    spooled_call,
)
from servers.mutated_requests import Mutator
from servers.route_table import Server, lab_server, served_project
from source import ROOT

from pyboinc.lab.backend.api_client import PROTOCOL, pack
from pyboinc.lab.server import lab_server as _lab_server  # noqa: F401  # defines every schema
from pyboinc.server.web.routes import Audience, Route
from pyboinc.server.web.schemas import ClientFields, Fields, Url

REQUESTS = int(os.environ.get("PYBOINC_TEST_REQUESTS", "400"))

_batch_numbers = count(1)


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with lab_server(tmp_path_factory.mktemp("lab")) as running:
        yield running


class Member:
    """The member called "other", with a new batch of their own."""

    def __init__(self, lab: Server) -> None:
        self._lab = lab
        self.token = f"{next(_batch_numbers):032x}"
        self.directory = lab.path / "lab/people/other" / self.token

    def send(self, action: str, body: bytes) -> tuple[int, str]:
        return self._lab.send(
            "POST", f"/door/{self.token}/{action}", body, self._lab.bearer("other")
        )

    def succeed(self, *requests: MasterRequest) -> None:
        """Send the *requests*, and assert that each is accepted."""
        for request in requests:
            status, text = self.send(request.action, request.body)
            assert status == 200, (request, text)

    def refusal(self, request: MasterRequest) -> str:
        """Send a *request*, assert that it is rejected, and return the message."""
        status, text = self.send(request.action, request.body)
        assert (status, json.loads(text).get("kind")) == (400, "RejectedRequest"), (request, text)
        return json.loads(text)["message"]


# Declarations.


def test_routes_are_added_only_with_a_schema() -> None:
    uses_router = [
        path.name
        for path in (ROOT / "pyboinc").rglob("*.py")
        if re.search(r"\.router\b|app\.add_|RouteTableDef", path.read_text())
    ]
    assert uses_router == ["routes.py"]
    with pytest.raises(TypeError, match="schema"):
        Route(("GET",), "/", Mock(), Audience.ANYBODY)
    with pytest.raises(TypeError, match="does not declare 'name'"):
        Route(("GET",), "/{name}", Mock(), Audience.ANYBODY, Url(Fields))


def subclasses(base: type) -> list[type]:
    return [subclass for child in base.__subclasses__() for subclass in [child, *subclasses(child)]]


def is_bounded(kind: inspect.Type) -> bool:
    """Whether a field of this type has a limited range or size."""
    match kind:
        case inspect.NoneType() | inspect.BoolType():
            return True
        case inspect.IntType() | inspect.FloatType():
            return kind.ge is not None and kind.le is not None
        case inspect.StrType():
            return kind.max_length is not None
        case inspect.ListType():
            return kind.max_length is not None and is_bounded(kind.item_type)
        case inspect.DictType():
            parts = kind.key_type, kind.value_type
            return kind.max_length is not None and all(map(is_bounded, parts))
        case inspect.TupleType():
            return all(map(is_bounded, kind.item_types))
        case inspect.UnionType():
            return all(map(is_bounded, kind.types))
        case inspect.StructType():
            return issubclass(kind.cls, Fields)
    return False


def test_every_field_declares_its_range_or_size() -> None:
    structs = [*subclasses(Fields), *subclasses(ClientFields)]
    unbounded = [
        f"{struct.__name__}.{field.name}"
        for struct in structs
        for field in inspect.type_info(struct).fields
        if not is_bounded(field.type)
    ]
    assert len(structs) > 30
    assert unbounded == []


# Staged and omitted data.


def staged(member: Member, request: MasterRequest) -> MasterRequest:
    """Upload the data of *request*, and return the request that names it."""
    data = {"digest": sha256(request.data).hexdigest(), "size": len(request.data)}
    part = data | {"offset": 0, "name": "data", "is_staged": True}
    member.succeed(MasterRequest("large", part, request.data))
    return MasterRequest(request.action, request.fields | {"staged": data})


def test_staged_data_lasts_for_a_repeated_request(lab: Server) -> None:
    member = Member(lab)
    member.succeed(BEGIN)
    for request in (MasterRequest("wheel", {}, b"a wheel"), ARCHIVE, CALLS):
        naming_request = staged(member, request)
        member.succeed(naming_request, naming_request)
    member.succeed(MasterRequest("calls", CALLS.fields | {"omits_data": True}))
    assert os.listdir(member.directory / ".pyboinc/staged") == []
    assert "lost an upload" in member.send("calls", naming_request.body)[1]


def test_staged_and_omitted_data_are_checked(lab: Server) -> None:
    member = Member(lab)
    member.succeed(BEGIN)
    assert "SHA-256" in member.refusal(staged(member, ARCHIVE._replace(data=b"other")))
    assert "damaged call" in member.refusal(staged(member, CALLS._replace(data=b"other")))
    assert "no `data`" in member.refusal(staged(member, ARCHIVE)._replace(data=b"more"))
    without_data = MasterRequest("calls", CALLS.fields | {"omits_data": True})
    assert "lost jobs" in member.send("calls", without_data.body)[1]


# Refusals.


def test_refusal_names_an_unknown_field_or_one_of_the_wrong_type(lab: Server) -> None:
    member = Member(lab)
    for request in [*CONVERSATION, PACKAGES]:
        for name in [*request.fields, "unknown"]:
            invalid = request._replace(fields={**request.fields, name: False})
            assert name in member.refusal(invalid)
    assert not member.directory.exists()


@pytest.mark.parametrize(
    ("fields", "remedy"),
    [
        ({}, "upgrade yours"),
        ({"protocol": PROTOCOL - 1}, "upgrade yours"),
        ({"protocol": PROTOCOL + 1}, "ask its administrator to upgrade it"),
    ],
)
def test_another_protocol_is_refused_with_the_side_to_upgrade(
    lab: Server, fields: dict[str, int], remedy: str
) -> None:
    """The version comes before all other checks, since the other fields may differ too."""
    member = Member(lab)
    for action in {request.action for request in CONVERSATION}:
        status, text = member.send(action, pack(fields | {"unknown": 1}))
        assert (status, json.loads(text)["kind"]) == (400, "ConfigurationError")
        assert remedy in text
    assert not member.directory.exists()


def with_fields(request: MasterRequest, **fields: Any) -> MasterRequest:
    return request._replace(fields=request.fields | fields)


def call_upload_with(**header: Any) -> MasterRequest:
    return with_fields(CALLS, last=1)._replace(data=spooled_call(0, **header))


def with_tag(tag: str) -> MasterRequest:
    return with_fields(PACKAGES, packages=[PACKAGES.fields["packages"][0] | {"tags": [tag]}])


REFUSALS = {
    "a list for the fields": (MasterRequest("begin", []), "`object`"),
    "null for the fields": (MasterRequest("do", None), "`object`"),
    "a huge folder": (with_fields(BEGIN, folder="x" * 10**5), "folder"),
    "a path for the folder": (with_fields(BEGIN, folder="../x"), "folder"),
    "an unknown comparison": (with_fields(BEGIN, compare="1 2 3"), "compare"),
    "a path for a digest": (with_fields(ARCHIVE, digest="../../x"), "digest"),
    "the digest of other code": (with_fields(ARCHIVE, digest="0" * 64), "digest"),
    "a path for a call's archive": (call_upload_with(bundle="../../x"), "bundle"),
    "a call's limit out of range": (call_upload_with(limits={"quorum": 10**9}), "quorum"),
    "a call longer than the data": (call_upload_with(bytes=10**30), "data"),
    "a damaged input": (call_upload_with(crc32="00000000"), "data"),
    "more calls than the data has": (with_fields(CALLS, last=3), "data"),
    "calls at another offset": (with_fields(CALLS, at=1), "`at`"),
    "settled jobs beyond the calls": (with_fields(CALLS, settled={"out": [[0, 3]]}), "settled"),
    "data after a query": (LOOK_UP._replace(data=b"x"), "data"),
    "an unknown query": (query("everything"), "what"),
    "a path for a replacement": (command("use_archives", {DIGEST: "../x"}, number=1), "arguments"),
    "a cycle of replacements": (command("use_archives", {DIGEST: DIGEST}, number=1), "arguments"),
    "a wide range": (command("repair", {}, 0, {"out": [[0, 2 * 10**9]]}, 0, number=1), "arguments"),
    "a repeated range": (command("repair", {}, 0, {"out": [[0, 1]] * 2}, 0, number=1), "arguments"),
    "a line break in a tag": (with_tag("any\nforged"), "tags"),
    # To match a wheel's platform tag, all macOS versions up to the tag's would be listed.
    "a tag that pip would count up to": (with_tag("macosx_999999999_0_arm64"), "tags"),
}
"""For each case, an invalid request and a word that its error message must contain."""


def test_dangerous_values_are_refused_by_name(lab: Server) -> None:
    member = Member(lab)
    member.succeed(BEGIN, ARCHIVE, CALLS)
    unnamed = [
        case for case, (request, name) in REFUSALS.items() if name not in member.refusal(request)
    ]
    assert unnamed == []


def test_fields_that_would_take_much_memory_are_refused_unparsed(lab: Server) -> None:
    member = Member(lab)
    assert "too many values" in member.refusal(command("withdraw", [{}] * 1_100_000, number=1))
    assert member.send("archive", b" " * 8_000_001)[0] == 413


def test_names_that_are_not_utf_8_are_accepted(lab: Server) -> None:
    Member(lab).succeed(
        with_fields(BEGIN, folder="caf\udce9", program="../caf\udce9.py"), *CONVERSATION[1:]
    )
    assert "caf\\xe9" in lab.send("GET", "/", None, lab.bearer("other"))[1]


def test_browsers_get_400_and_clients_get_boincs_error_reply(lab: Server) -> None:
    batch = lab.values["project"]
    owner = lab.bearer("owner")
    for path, name in (
        ("api/jobs?first=x", "first"),
        ("api/jobs?first=1&first=x", "first"),
        ("api/jobs?state=x", "state"),
    ):
        status, text = lab.send("GET", batch + path, None, owner)
        assert (status, name in text) == (400, True), text
    for days in ("abc", "1e999"):
        status, text = lab.send("GET", f"/?clean={days}", None, owner)
        assert (status, "clean" in text) == (400, True), text
    status, text = lab.send("POST", "/login", b"key=x&key=y", {})
    assert (status, "`key`" in text) == (400, True), text

    # values["L"] is the path of the lab's project.
    status, text = lab.send("POST", f"{lab.values['L']}cgi", b"[]", {})
    assert (status, "<scheduler_reply>" in text, "incomplete request" in text) == (200, True, True)
    upload = b"<file_upload><name>../1_0_0_r0</name>\n<data>\n"
    status, text = lab.send("POST", f"{batch}file_upload_handler", upload, {})
    assert (status, "<status>-1<" in text, "invalid file name" in text) == (200, True, True)
    assert lab.send("GET", "/get_project_config.php?future=1", None, {})[0] == 200


def test_every_route_ignores_a_query_parameter_that_it_does_not_declare(lab: Server) -> None:
    """Pollers add ``_=TIME`` to defeat caches, and mail programs add parameters to links."""
    for row, _ in lab.rows:
        method, path, body = lab.request(row, "owner")
        if row.route.endswith("rpc.php"):
            method, path, body = lab.request(row, "office")  # a wrong password takes a second
        statuses = [
            lab.send(method, path + query, body, lab.bearer("owner"))[0]
            for query in ("", "?_=1700000000&utm_source=a&utm_source=b")
        ]
        assert statuses[1] == statuses[0], row


def test_form_ignores_a_field_that_it_does_not_declare(lab: Server) -> None:
    form = f"key={lab.keys['owner']}&submit=Log+in"
    assert lab.send("POST", "/login", form.encode(), {})[0] == 303


def test_key_that_is_not_utf_8_is_only_wrong(lab: Server) -> None:
    """Such a key is treated like any wrong key, and causes no error."""
    assert lab.send("GET", "/", None, {"Authorization": b"Bearer \xff"})[0] == 200  # a login form


# Generated requests.


def check_response(request: object, status: int, text: str) -> None:
    is_paused = status == 503 and '"JobDirectoryError"' in text  # e.g. if a batch lacks its archive
    assert status < 500 or is_paused, (request, text)
    assert "internal error" not in text, (request, text)


def send_generated_request(server: Server, mutator: Mutator, key_name: str) -> None:
    """Send a mutated request to a random route, except those of the masters' API.

    *key_name* says whose key is sent: a member's name, "office" (the password with which computers
    join a lab), "account" (a client's account key) or "none".
    """
    rows = [row for row, _ in server.rows if "/door/{token}" not in row.route]
    row = mutator.random.choice(rows)
    method, path, body = server.request(row, key_name)
    if row.route.endswith("rpc.php"):
        if key_name != "office":
            return  # each wrong password would take a second
        login, _, rest = body.partition(b"<host_cpid>")
        body = login + mutator.xml(b"<host_cpid>" + rest)
    elif row.route.endswith("login"):
        body = f"{mutator.form()}&key={server.keys[key_name] * (key_name == 'other')}".encode()
    elif row.route.endswith(("/act", "/door/")) and key_name != "other":
        return
    elif row.route.endswith("/act"):
        body = mutator.form().encode()
    elif body:
        body = mutator.xml(body)
    if not body or mutator.random.random() < 0.2:
        path = mutator.path(path)
    headers = mutator.headers() | server.bearer(key_name)
    check_response((method, path, body), *server.send(method, path, body, headers))


def written_paths(server: Server) -> set[Path]:
    """Return the paths that the server has changed since the last call.

    A hook of the tests makes the server log them in the file ``writes``.
    """
    with open(server.path / "writes", "r+b") as file:
        names = file.read().split(b"\0")[:-1]
        file.truncate(0)
    return {Path(os.fsdecode(name)) for name in names}


def owners_data(lab: Server) -> object:
    """Return the files of the owner's batch, and its jobs as its database has them."""
    files = {
        path: path.read_bytes()
        for path in (lab.path / "lab/people/owner").rglob("*")
        # The lab itself keeps writing to these.
        if path.is_file() and ".sqlite" not in path.name and path.name != "lock"
    }
    _, text = lab.send("GET", f"{lab.values['project']}api/jobs", None, lab.bearer("owner"))
    jobs = [(job["input"], job["output"], job["attempts"]) for job in json.loads(text)["jobs"]]
    assert len(jobs) == 4
    return files, jobs


def is_shared_file_of_lab(path: Path, lab: Path) -> bool:
    """Whether *path* is the lab's log, a wheel under its digest, or a deleted batch."""
    if not path.is_relative_to(lab):
        return False
    name = str(path.relative_to(lab))
    if sys.platform != "linux" and re.fullmatch(r"tmp\w{8}", name):
        return not path.exists()  # without O_TMPFILE, a TemporaryFile has a name for a moment
    wheel = r"wheels(/\.?pyb_wheel_[0-9a-f]{32}\.zip(\.[0-9]+\.tmp)?)?"
    return bool(re.fullmatch(rf"\.|log(\.1)?|{wheel}|deleted-[0-9a-f]+(/.*)?", name, re.DOTALL))


def check_log(path: Path) -> None:
    text = path.read_text()
    assert "Traceback" not in text, text[text.find("Traceback") :]
    assert "\nforged" not in text  # mutated requests contain this, to try to add a line to the log


def test_generated_requests_of_a_member_change_only_their_own_batch(lab: Server, seed: int) -> None:
    directory = lab.path / "lab"
    token = lab.values["token"]
    names = [token, f"owner/{token}", f"../owner/{token}", f"other/../owner/{token}"]
    mutator = Mutator(seed, lab.path, [*names, f"../../../../owner/{token}/.pyboinc/bundles/x"])
    before = owners_data(lab)
    written_paths(lab)

    for _ in range(max(1, REQUESTS // 200)):
        member = Member(lab)
        member.token = mutator.random.choice([member.token, token])
        for request in [BEGIN, PACKAGES, *CONVERSATION[1:]]:
            for _ in range(12 if request in (BEGIN, CALLS) else 4):
                body = mutator.master_request(request)
                # A valid poll may wait for as long as it asks to.
                body = re.sub(rb'"seconds": (999|1|2|0.5)\b', b'"seconds": 0', body)
                check_response(body, *member.send(request.action, body))
                send_generated_request(lab, mutator, mutator.random.choice(["other", "none"]))
            member.send(request.action, request.body)
        cancel = command("cancel", number=99)
        member.send(cancel.action, cancel.body)
        lab.send("POST", "/act", f"delete=other/{member.token}", lab.bearer("other"))

    written = written_paths(lab)
    own = {path for path in written if path.is_relative_to(directory / "people/other")}
    assert own
    assert [path for path in written - own if not is_shared_file_of_lab(path, directory)] == []
    for wheel in directory.glob("wheels/*.zip"):
        assert wheel.name == f"pyb_wheel_{sha256(wheel.read_bytes()).hexdigest()[:32]}.zip"
    assert owners_data(lab) == before
    check_log(directory / "log")


@pytest.mark.parametrize(
    ("start", "batches", "log"),
    [(lab_server, "lab/people/owner", "lab/log"), (served_project, "job", "job/.pyboinc/log")],
    ids=["lab", "served"],
)
def test_generated_requests_of_a_host_stay_within_the_batch(
    start: Any, batches: str, log: str, seed: int, tmp_path: Path
) -> None:
    with start(tmp_path) as server:
        client = server.client
        task = next(iter(client.tasks))
        mutator = Mutator(seed, tmp_path, [task, f"{task}_r0", f"../{task}_r0"])
        post = client.post
        written_paths(server)

        def post_changed(url: str, body: bytes) -> bytes:
            return post(url, mutator.xml(body))  # raises for an HTTP error

        assert "<status>0<" in client.upload(task, b"an output")
        client.post = post_changed
        for _ in range(REQUESTS // 4):
            assert "<data_server_reply>" in client.upload(task, b"an output")
        # Report only one job, so that the batch stays unfinished and the server keeps running.
        client.reports = [Report(task, output=b"an output", stderr="a line")]
        client.trickles = {1: (task, "a message")}
        for _ in range(REQUESTS // 4):
            assert b"<scheduler_reply>" in post_changed("cgi", client.request())
            for key_name in ("account", "office"):
                send_generated_request(
                    server, mutator, key_name if key_name in server.keys else "none"
                )

        written = written_paths(server) - {tmp_path / log}
        assert written
        assert [path for path in written if not path.is_relative_to(tmp_path / batches)] == []
    check_log(tmp_path / log)
