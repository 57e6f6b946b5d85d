"""What a release's lab leaves on disk, and what its lab and its served project say over HTTP.

    python labs.py TESTS WORK

``make.py`` has the release's own Python run it, with the fake clients in the release's directory
TESTS.  It writes into WORK:

    lab/lab/       a lab that was stopped with an unfinished batch of Ada's
    lab/job/       the job directory of that batch, whose master was killed
    lab/held.json  the keys that people hold, and the state of an office computer that has jobs
    routes.json    a request to each route of the lab and of a served project, and its answer
    door.json      all that masters and commands said to a lab about one batch, and its replies
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, replace
from hashlib import md5
from pathlib import Path
from types import ModuleType
from typing import IO, Any

HERE = Path(__file__).resolve().parent
TESTS, WORK = map(Path, sys.argv[1:])
sys.path[:0] = [str(TESTS)]

# Until 924a661a the helpers lay in TESTS itself.  Those that such a release lacks are today's.
for folder in ("job_hosts", "pools", "runs", "servers"):
    if not (TESTS / folder).is_dir():
        sys.modules[folder] = ModuleType(folder)
        sys.modules[folder].__path__ = [str(TESTS), str(HERE.parent / folder)]

from job_hosts.fake_client import FakeClient  # noqa: E402  the release's own
from make import sends_environment  # noqa: E402
from runs.masters import Workdir  # noqa: E402
from servers.lab_site import REQUEST, OfficeComputer  # noqa: E402
from servers.served_masters import Address, address_of, square  # noqa: E402

sys.path[:0] = [str(HERE.parent)]

from released.http_answers import answer_to, client_values, lab_values  # noqa: E402

PYBOINC = ("-m", "pyboinc")
MASTER = ("app_master.py", "--lab", "--quiet")
NO_DEADLINE = f"--delay-bound={10 * 365 * 86400}"
"""The jobs that the office computer holds must not expire in the recording."""

SIZE_REQUEST = (
    "<data_server_request>\n<core_client_major_version>7</core_client_major_version>\n"
    "<get_file_size>{output_name}</get_file_size>\n</data_server_request>\n"
)
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
ACCOUNT = f"email_addr=ada@example.org&passwd_hash={'a' * 32}"

CLIENT_REQUESTS = [
    {"method": "GET", "url": "{project}"},
    {"method": "GET", "url": "{batch}get_project_config.php"},
    {"method": "POST", "url": "{project}cgi", "body": "{scheduler_request}"},
    {"method": "POST", "url": "{batch}file_upload_handler", "body": SIZE_REQUEST},
    {"method": "GET", "url": "{archive}"},
    {"method": "GET", "url": "{input}"},
]
PAGES = (
    "",
    "?state=done",
    "jobs/0",
    "page.js",
    "page.css",
    "api/batch",
    "api/jobs/0",
    "api/jobs?first=0&most=5",
    "api/jobs?state=&first=0",
    "api/jobs?state=done&first=0",
)


def page_requests(headers: dict[str, str]) -> list[dict[str, Any]]:
    """Return what a browser requests of a project."""
    return [
        {"method": method, "url": "{batch}" + page, "headers": {"Accept": "text/html", **headers}}
        for page in PAGES
        for method in ("GET", "HEAD")
    ]


SERVED_REQUESTS = [
    {"method": "GET", "url": "{server}"},
    *CLIENT_REQUESTS,
    *page_requests({}),
    {"method": "GET", "url": "{project}create_account.php?" + ACCOUNT},
    {"method": "GET", "url": "{project}lookup_account.php?" + ACCOUNT},
    {"method": "POST", "url": "{project}login", "headers": FORM, "body": "key={reading_key}"},
]
COOKIE = {"Cookie": "pyboinc_lab={administrator}"}


def confirmation(action: str) -> dict[str, Any]:
    """Return the request of a link on the dashboard."""
    return {"method": "GET", "url": "{lab}?" + action, "headers": COOKIE}


def form(action: str) -> dict[str, Any]:
    """Return the request with which a browser confirms an *action*."""
    body = "token={form_token}&" + action
    return {"method": "POST", "url": "{lab}act", "headers": COOKIE | FORM, "body": body}


def command(action: str, key: str = "{administrator}") -> dict[str, Any]:
    """Return the request of ``pyboinc lab DIR --ACTION``, which has no content type."""
    headers = {"Authorization": f"Bearer {key}"}
    return {"method": "POST", "url": "{lab}act", "headers": headers, "body": action}


ADMINISTRATION_REQUESTS = [
    {"method": "GET", "url": "{lab}", "headers": COOKIE},
    command("status=True"),
    command("status=True", "{ada}"),
    *(command(f"clean={days}") for days in ("30", "0.5", "1e%2B16")),
    *(
        send(action)
        for send in (confirmation, form, command)
        for action in ("clean=30", "remove={computer}", "readmit={computer}")
    ),
    confirmation("cancel={program}"),
    command("cancel={program}", "{bob}"),
    form("cancel={program}"),
    command("cancel={program}", "{ada}"),
    confirmation("delete={program}"),
    form("delete={program}"),
    command("delete={program}"),
]
"""In this order, and after all others, because they end with the batch deleted."""

LAB_REQUESTS = [
    *(
        {"method": method, "url": "{lab}" + page}
        for page in ("", "page.css")
        for method in ("GET", "HEAD")
    ),
    {"method": "GET", "url": "{lab}get_project_config.php"},
    {"method": "GET", "url": "{batch}"},
    {"method": "POST", "url": "{lab}rpc.php", "body": "{manager_request}"},
    *CLIENT_REQUESTS,
    *(
        request
        for key in ("{ada}", "{administrator}")
        for request in (
            {"method": "POST", "url": "{lab}login", "headers": FORM, "body": f"key={key}"},
            {"method": "GET", "url": "{lab}", "headers": {"Authorization": f"Bearer {key}"}},
            *page_requests({"Authorization": f"Bearer {key}"}),
        )
    ),
    *ADMINISTRATION_REQUESTS,
]


def main() -> None:
    """Write all of it."""
    prepare_environment()
    write(WORK / "routes.json", {"lab": unfinished_lab(WORK / "lab"), "served": served_project()})
    write(WORK / "door.json", conversation(WORK / "door"))


def prepare_environment() -> None:
    # A copy, because a pool sends the hook to hosts under its full path.
    hooks = shutil.copytree(HERE / "hooks", WORK / "hooks", dirs_exist_ok=True)
    os.environ["PYTHONPATH"] = str(hooks)
    os.environ["XDG_CONFIG_HOME"] = str(WORK / "home")
    os.environ["UV_PYTHON_INSTALL_MIRROR"] = str(WORK / "no mirror")  # computers use their own
    if sends_environment():  # the recording would have all of the recorder's packages
        os.environ["PYBOINC_MINIMAL_PACKAGES"] = "1"


def unfinished_lab(place: Path) -> list[dict[str, Any]]:
    """Leave a lab whose jobs are handled, undelivered, running or queued; return its answers."""
    lab = place / "lab"
    job = program(place / "job")
    with running_lab(lab) as computer:
        keys = {name: invite(lab, name) for name in ("ada", "bob", "withdrawn")}
        python(*PYBOINC, "lab", lab, "--withdraw", "withdrawn")
        keys["administrator"] = json.loads((lab / "lab.json").read_text())["key"]
        python(*PYBOINC, "join", computer.lab.url, keys["ada"])
        with running(*MASTER, NO_DEADLINE, directory=job, stop=signal.SIGKILL):
            computer.ask_lab()
            client = computer.projects[computer.works_for]
            client.cpus = 6  # it gets a job for each, and then asks for no more
            wait_until(lambda: client.ask() and len(client.tasks) >= client.cpus)
            finish_one(client)
            finish_one(client)
            wait_until(lambda: len([*job.glob("new/*.out"), *job.glob("old/*.out")]) == 2)
        finish_one(client)
        wait_until(lambda: list(lab.glob("people/ada/*/new/1_2.out")))
    write(place / "held.json", held_by_others(computer, client, keys))

    # The requests change the lab, so a copy answers them.
    copy = shutil.copytree(lab, WORK / "copy of the lab", symlinks=True)
    with running_lab(copy) as again:
        if again.lab.url != computer.lab.url:
            raise SystemExit("the copy of the lab has another address")
        values = client_values(client, computer.works_for) | keys
        values |= lab_values(computer.lab.url, keys["administrator"])
        values["manager_request"] = manager_request(computer.password)
        return with_answers(LAB_REQUESTS, values)


def with_answers(requests: list[dict[str, Any]], values: dict[str, str]) -> list[dict[str, Any]]:
    """Send the *requests*, except that for an input which has no URL."""
    possible = (each for each in requests if each["url"] != "{input}" or "input" in values)
    return [each | {"answer": answer_to(each, values)} for each in possible]


def held_by_others(computer: OfficeComputer, client: FakeClient, keys: dict[str, str]) -> Any:
    """Return what is kept outside a lab: the *keys* of people, and the state of a *client*."""
    state = asdict(replace(client, post=None))
    return {
        "keys": keys,
        "office_password": computer.password,
        "lab": computer.lab.url,
        "project": computer.works_for,
        "client": {name: state[name] for name in ("key", "cpid", "hostid", "seqno", "tasks")},
    }


def served_project() -> list[dict[str, Any]]:
    """Return the answers of a served project that has one finished job."""
    place = Workdir(WORK / "served")
    job = program(place.path)
    with running("app_master.py", "--serve=127.0.0.1:0", "--quiet", directory=job) as master:
        address = address_of(place, master)
        client = FakeClient(address.keys[0], address.post, cpus=2)
        wait_until(lambda: client.ask() and client.tasks)
        finish_one(client)
        wait_until(lambda: client.ask() and client.tasks and list(job.glob("*/1_0.out")))
        values = client_values(client, address.url)
        values |= {"server": address.url.rsplit("/", 2)[0] + "/", "reading_key": client.key}
        return with_answers(SERVED_REQUESTS, values)


def conversation(place: Path) -> dict[str, list[Any]]:
    """Return the requests about a batch that is interrupted, cancelled, rerun and finished."""
    lab = place / "lab"
    job = program(place / "job")
    log = place / "log"
    with running_lab(lab) as computer:
        python(*PYBOINC, "join", computer.lab.url, invite(lab, "ada"))
        os.environ["RELEASED_DOOR_LOG"] = str(log)
        with running(*MASTER, directory=job, stop=signal.SIGINT):
            wait_until(lambda: any(each["path"].endswith("/news") for each in read_log(log)))
        python(*PYBOINC, "status", job, status=3)
        python(*PYBOINC, "cancel", job)
        python(*MASTER, directory=job, status=1)
        python(*PYBOINC, "rerun", "--failed", job)
        without_computers = read_log(log)
        with running(*MASTER, directory=job) as master:
            while master.poll() is None:
                computer.ask_lab()
                computer.work()
                time.sleep(0.1)
        python(*PYBOINC, "errors", "--all", job)
        del os.environ["RELEASED_DOOR_LOG"]
    with_computers = read_log(log)[len(without_computers) :]
    return {"without_computers": without_computers, "with_computers": with_computers}


def read_log(log: Path) -> list[Any]:
    """Return the requests that ``hooks/sitecustomize.py`` has logged so far."""
    lines = log.read_text().splitlines(keepends=True) if log.exists() else []
    return [json.loads(line) for line in lines if line.endswith("\n")]


def program(path: Path) -> Path:
    return Path(shutil.copytree(HERE / "programs/lab", path, dirs_exist_ok=True))


def invite(lab: Path, name: str) -> str:
    """Invite a person, and return the key in the printed ``pyboinc join URL KEY``."""
    return python(*PYBOINC, "lab", lab, "--invite", name).partition(" join ")[2].split()[1]


def manager_request(password: str) -> str:
    digest = md5(f"{password}office".encode()).hexdigest()
    return REQUEST.format(
        name="office", password=digest, cpid="f" * 32, domain="office", projects=""
    )


def client_with_tasks(computer: OfficeComputer) -> FakeClient | None:
    """Ask the lab for a project and that for jobs; return the client if it then has some."""
    computer.ask_lab()
    client = computer.projects.get(computer.works_for)
    return client if client and client.ask() and client.tasks else None


def finish_one(client: FakeClient) -> None:
    """Compute and report the client's first job."""
    wait_until(lambda: client.tasks or not client.ask())
    name = next(iter(client.tasks))
    client.finish(name, square(client.tasks[name].sequence), elapsed=3600.0)
    client.ask(seconds=0.0)


@contextmanager
def running_lab(path: Path, *flags: str) -> Iterator[OfficeComputer]:
    """Serve a lab in this context; yield an office computer that knows its password."""
    (path / "url").unlink(missing_ok=True)
    messages = WORK / "messages of the lab"
    serve = (*PYBOINC, "lab", path, "--serve", "127.0.0.1:0", *flags)
    try:
        with open(messages, "w") as stderr, running(*serve, stderr=stderr):
            wait_until((path / "url").exists)
            address = Address((path / "url").read_text().strip(), ())
            address.get("")  # answered once the app versions are built
            yield OfficeComputer(address, json.loads((path / "lab.json").read_text())["word"], 0)
    finally:
        print(messages.read_text(), end="", file=sys.stderr)
        # A stopped lab may leave a standby process on its port, which a copy of the lab needs.
        for pid in re.findall(r"to free its port now: kill (\d+)", messages.read_text()):
            os.kill(int(pid), signal.SIGKILL)


@contextmanager
def running(
    *arguments: object,
    directory: Path = WORK,
    stop: int = signal.SIGTERM,
    stderr: IO[str] | None = None,
    **environ: str,
) -> Iterator[subprocess.Popen[bytes]]:
    """Run Python in this context, and end it with the signal *stop*."""
    with subprocess.Popen(
        [sys.executable, *map(str, arguments)],
        cwd=directory,
        env=os.environ | environ,
        stdout=subprocess.DEVNULL,
        stderr=stderr,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    ) as process:
        try:
            yield process
        finally:
            process.send_signal(stop)


def python(*arguments: object, directory: Path = WORK, status: int = 0) -> str:
    """Run Python and return its stdout; it must end with *status*."""
    command = [sys.executable, *map(str, arguments)]
    done = subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode != status:
        raise SystemExit(f"{command} ended with {done.returncode}, not {status}")
    return done.stdout


def wait_until(condition: Callable[[], Any]) -> Any:
    """Return the first true value of *condition*."""
    deadline = time.monotonic() + 60
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError
        time.sleep(0.1)
    return value


def write(path: Path, value: Any) -> None:
    path.write_text(json.dumps(value, indent=1) + "\n")


if __name__ == "__main__":
    main()
