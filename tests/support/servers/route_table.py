"""Every route of a lab and of a served project, and real servers to send requests to."""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from hashlib import md5
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from job_hosts.fake_client import FakeClient
from source import SUPPORT

from pyboinc.jobs.jobdir.paths import JobPaths
from pyboinc.lab.backend.api_client import PROTOCOL
from pyboinc.lab.server.members.access_keys import AccessKeys
from servers.lab_site import (
    MASTER_COMMAND,
    REQUEST,
    LabSite,
    OfficeComputer,
    batch_url,
    key_of,
    kill,
    make_program,
    start_master,
)
from servers.served_masters import Address, address_of, make_workdir, wait_briefly
from servers.served_site import free_port

LAB_KEYS = {"none", "wrong", "office", "account", "owner", "other", "withdrawn", "administrator"}
SERVED_KEYS = {"none", "wrong", "account"}

ALL = LAB_KEYS
NOBODY: set[str] = set()
ACCOUNT = {"account"}  # the key with which a computer asks a project for jobs
READERS = {"owner", "administrator"}
INVITED = {"owner", "other"}
MEMBERS = INVITED | READERS

FORM = "key={key}"
PERSON = f"?email_addr=a%40b.c&passwd_hash={'5' * 32}"
SCHEDULER = "<scheduler_request>\n<authenticator>{key}</authenticator>\n</scheduler_request>\n"
UPLOAD = "<file_upload><name>1_0_0_r0</name><xml_signature>{key}</xml_signature>\n<data>\n"
GREETING = '{{"protocol": {protocol}}}\n'
COUNTS = '{{"protocol": {protocol}, "what": "counts", "arguments": []}}'
DOOR_LIMIT = 8 * 10**6
DOOR_LIMIT_WITH_DATA = DOOR_LIMIT + (1 << 30)


class Row(NamedTuple):
    """A request, and the keys for which it is granted; None if a server lacks the route."""

    route: str
    at_lab: set[str] | None
    at_served: set[str] | None  # one that other computers can reach
    path: str = ""  # if the route has placeholders
    body: str = ""
    limit: int | None = 0  # of the body; None if the server never reads it
    proof: str = ""  # in a granted response; without one, the status decides


# In routes, P/ is the path of a served project or of a lab's batch, and {L} that of a lab's
# project.  A row for GET covers HEAD.
TABLE = [
    Row("GET /", ALL, NOBODY),
    Row("GET /", MEMBERS, NOBODY, proof="app_master.py"),
    Row("GET /page.css", ALL, None),
    Row("POST /login", MEMBERS, None, body=FORM, limit=1000),
    Row("POST /act", {"administrator"}, None, body="status=", limit=1000),
    Row("POST /act", READERS, None, body="cancel=owner/x", limit=1000, proof="has no program"),
    Row("POST /rpc.php", {"office"}, None, body="{login}", limit=10**6, proof="<signing_key>"),
    Row("POST /door/", INVITED, None, body=GREETING, limit=10**4),
    Row("POST /door/upload-check", INVITED, None, body="{{}}\n", limit=4 << 30),
    Row("POST /door/{token}/look-up", {"owner"}, None, body=COUNTS, limit=DOOR_LIMIT),
    # An invited person is told that the fields are invalid.
    *(
        Row(f"POST /door/{{token}}/{action}", INVITED, None, "", "[]", limit, "`object`")
        for action, limit in {
            **dict.fromkeys(["begin", "packages", "news", "leave"], DOOR_LIMIT),
            "do": 64 * 10**6,
            **dict.fromkeys(["archive", "large", "calls"], DOOR_LIMIT_WITH_DATA),
            "wheel": DOOR_LIMIT + (4 << 30),
        }.items()
    ),
    Row("POST /door/{token}/{action}", INVITED, None, "/door/{token}/x", "", None, "no `action`"),
    Row("GET /get_project_config.php", ALL, None),
    Row("GET {L}", ALL, None),
    Row("POST {L}cgi", ACCOUNT, None, body=SCHEDULER, limit=10**7, proof="<hostid>"),
    Row("GET P/", ALL, ALL),
    Row("GET P/get_project_config.php", ALL, ALL),
    Row("GET P/lookup_account.php", None, ALL, f"P/lookup_account.php{PERSON}"),
    Row("GET P/create_account.php", None, NOBODY, f"P/create_account.php{PERSON}", proof="<auth"),
    # At a lab, this takes only the keys that an earlier version gave out for the batch.
    Row("POST P/cgi", NOBODY, ACCOUNT, body=SCHEDULER, limit=10**7, proof="<hostid>"),
    # No key replaces the certificate of an upload, or the secret in the URL of a download.
    Row("POST P/file_upload_handler", NOBODY, NOBODY, "", UPLOAD, 64_016_391, "<status>0<"),
    Row("GET P/download/{name}", ALL, ALL, "{archive}"),
    Row("GET P/download/{name}", NOBODY, NOBODY, "P/download/1_0.in"),
    Row("GET P/download/{secret}/{name}", ALL, ALL, "{input}"),
    Row("GET P/download/{secret}/{name}", NOBODY, NOBODY, "P/download/{key}0/1_0.in"),
    Row("GET P/page.js", READERS, ALL),
    Row("GET P/page.css", READERS, ALL),
    Row("GET P/jobs/{sequence}", READERS, ALL, "P/jobs/0"),
    Row("POST P/login", None, ACCOUNT, body=FORM, limit=1000),
    Row("GET P/api/batch", READERS, ACCOUNT),
    Row("GET P/api/jobs", READERS, ACCOUNT),
    Row("GET P/api/jobs/{sequence}", READERS, ACCOUNT, "P/api/jobs/0"),
]


@dataclass
class Server:
    """A running server with one batch, and the *values* of the table's placeholders."""

    rows: list[tuple[Row, set[str]]]
    port: int
    keys: Mapping[str, str]
    values: Mapping[str, str]
    path: Path
    client: FakeClient

    def request(self, row: Row, who: str) -> tuple[str, str, bytes]:
        """Return the method, the path and the body of a row."""
        key = self.keys[who]
        password = md5(f"{key}office".encode()).hexdigest() if key else ""
        login = REQUEST.format(name="office", password=password, cpid="1", domain="a", projects="")
        values = {**self.values, "key": key, "login": login, "protocol": str(PROTOCOL)}
        method, route = row.route.split()
        path = re.sub("^P/", values["project"], row.path or route).format_map(values)
        return method, path, row.body.format_map(values).encode()

    def send(
        self, method: str, path: str, body: object, headers: Mapping[str, str]
    ) -> tuple[int, str]:
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=60)) as connection:
            connection.request(method, path, body or None, dict(headers))
            response = connection.getresponse()
            return response.status, response.read().decode("latin-1")

    def bearer(self, who: str) -> dict[str, str]:
        return {"Authorization": f"Bearer {self.keys[who]}"} if self.keys[who] else {}

    def is_granted(self, row: Row, who: str) -> bool:
        """Present the key of *who* in every way at once."""
        key = self.keys[who]
        headers = {**self.bearer(who), "Cookie": f"pyboinc_lab={key}; pyboinc_key={key}"}
        status, text = self.send(*self.request(row, who), headers)
        assert status < 500, (row, who, text)
        return row.proof in text if row.proof else status < 400


def _hook_environment(path: Path) -> dict[str, str]:
    hooks = [str(SUPPORT / "route_hook"), os.environ.get("PYTHONPATH")]
    return {
        "PYTHONPATH": os.pathsep.join(filter(None, hooks)),
        "PYBOINC_TEST_ROUTES": str(path / "routes"),
        "PYBOINC_TEST_WRITES": str(path / "writes"),
    }


def _values(project_url: str, client: FakeClient) -> dict[str, str]:
    files = next(iter(client.tasks.values())).files
    urls = {"project": project_url, "archive": files["slave.zip"], "input": files["in"]}
    return {name: urlsplit(url).path for name, url in urls.items()}


@contextmanager
def lab_server(path: Path) -> Iterator[Server]:
    lab = LabSite(path, **_hook_environment(path))
    people = {name: lab.invite(name) for name in ("owner", "other", "withdrawn")}
    AccessKeys(lab.workdir.path).withdraw("withdrawn")
    master = start_master(make_program(path / "job", 4), people["owner"])
    try:
        computer = OfficeComputer(lab.address, lab.password, 1)
        client = computer.client_with_tasks(master)
        keys = {name: key_of(person) for name, person in people.items()}
        keys |= {"none": "", "wrong": "0" * 32, "office": lab.password, "administrator": lab.key}
        (batch,) = (lab.workdir / "people/owner").iterdir()
        # Jobs are sent out before the master has made its last change to the batch.
        while "is_started" not in JobPaths(batch).lab.metadata.read_text():
            assert wait_briefly(master), master.communicate()
        yield Server(
            [(row, row.at_lab) for row in TABLE if row.at_lab is not None],
            urlsplit(lab.address.url).port,
            keys | {"account": client.key},
            _values(batch_url(client), client)
            | {"token": batch.name, "L": urlsplit(computer.works_for).path},
            path,
            client,
        )
    finally:
        kill(master)
        lab.kill(signal.SIGTERM)


@contextmanager
def served_project(path: Path) -> Iterator[Server]:
    workdir = make_workdir(path / "job", 4)
    port = free_port()
    flags = f"--serve=127.0.0.1:{port}", "--public-url=http://project.test/"
    master = workdir.start(*flags, environ=_hook_environment(path), command=MASTER_COMMAND)
    try:
        public = address_of(workdir, master)
        address = Address(f"http://127.0.0.1:{port}{urlsplit(public.url).path}", public.keys)
        client = FakeClient(address.keys[0], address.post)
        while not client.tasks:
            assert wait_briefly(master), master.communicate()
            client.ask()
        yield Server(
            [(row, row.at_served & SERVED_KEYS) for row in TABLE if row.at_served is not None],
            port,
            {"none": "", "wrong": "0" * 32, "account": client.key},
            _values(address.url, client),
            path,
            client,
        )
    finally:
        os.kill(master.pid, signal.SIGINT)
        master.communicate()
