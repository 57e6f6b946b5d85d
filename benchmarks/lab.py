"""How much memory and CPU time a busy lab takes, and how soon it answers office computers.

    python benchmarks/lab.py [--programs 50] [--computers 200] [--seconds 60] [--job-seconds 40]

So many programs of five people begin at a lab; their masters are killed then, as if the laptops
were closed.  So many fake computers of four cores then ask the account manager and the scheduler
every ten seconds; with jobs of 40 seconds, they return one each time.  They are switched on over a
minute, which is not measured.  Memory is what all processes of the lab have, with what they share
counted once (PSS).
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from base64 import b64encode
from collections import defaultdict
from contextlib import suppress
from hashlib import md5
from pathlib import Path
from urllib.parse import urljoin

import aiohttp
from measuring import PROGRAMS, environment, median, verdict

sys.path.insert(0, str(Path(__file__).parents[1] / "tests" / "support"))

from job_hosts.fake_client import FakeClient, element_text

from pyboinc import codec
from pyboinc.server.scheduler.task_statuses import MAX_INTERVAL_SECONDS
from pyboinc.slave.status_reports import MAX_PRINTED_BYTES, STATUS_VARIETY

ASK_LAB = """<acct_mgr_request>
<name>office</name><password_hash>{password}</password_hash><host_cpid>{cpid}</host_cpid>
<domain_name>office-{number}</domain_name><host_info><p_ncpus>4</p_ncpus></host_info>
{projects}</acct_mgr_request>"""

PROJECT = "<project><url>{url}</url><hostid>{id}</hostid></project>"

PEOPLE = 5
_WARM_UP_SECONDS = 60.0
_JOBS = 50_000
_CORES = 4
_INTERVAL = 10.0
_ROUNDS_PER_STATUS = int(MAX_INTERVAL_SECONDS / _INTERVAL)


def pss(session: int) -> float:
    """Return the memory (MB) of all processes below the leader of this *session*."""
    parents = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            parents[int(path.parent.name)] = int(path.read_text().rpartition(")")[2].split()[1])
        except OSError, ValueError:
            continue
    found = {session}
    size = 0
    while size < len(found):
        size = len(found)
        found |= {process for process, parent in parents.items() if parent in found}
    total = 0
    for process in found:
        text = Path(f"/proc/{process}/smaps_rollup").read_text()
        total += int(re.search(r"\nPss: +([0-9]+)", text)[1])
    return total / 1024


def cpu_seconds(process: int) -> float:
    fields = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def _status_report() -> str:
    """Return a report of the largest size."""
    printed = b64encode((b"%39.6f\n" % time.time()) * (MAX_PRINTED_BYTES // 40)).decode()
    return f"<variety>{STATUS_VARIETY}</variety>\n0.5 0.001\n\n{printed}"


async def live(
    session: aiohttp.ClientSession, lab: str, word: str, number: int, options: argparse.Namespace
) -> dict[str, list[float]]:
    """Be a computer; return how long each answer took, by the URL's last part."""
    taken: dict[str, list[float]] = defaultdict(list)
    cpid = f"{number:032x}"
    password = md5(f"{word}office".encode()).hexdigest()
    start = time.monotonic() + _WARM_UP_SECONDS
    end = start + options.seconds
    rounds_per_job = max(1, round(options.job_seconds / _CORES / _INTERVAL))

    def record(route: str, begun: float) -> None:
        if start <= time.monotonic() < end:
            taken[route].append(time.monotonic() - begun)

    async def ask(url: str, body: bytes) -> str:
        begun = time.monotonic()
        while time.monotonic() < end:
            with suppress(aiohttp.ClientConnectionError):
                async with session.post(url, data=body) as answer:
                    if answer.ok:
                        text = await answer.text()
                        record(url.rpartition("/")[2], begun)
                        return text
            record("refused", begun)
            await asyncio.sleep(_INTERVAL)
        return "<scheduler_reply></scheduler_reply>\n"

    uploads: list[tuple[str, bytes]] = []

    def queue_upload(url: str, body: bytes) -> bytes:
        uploads.append((url, body))
        return b"<status>0</status>"

    clients: dict[str, FakeClient] = {}  # by the project's URL
    await asyncio.sleep(_WARM_UP_SECONDS * number / options.computers)
    while time.monotonic() < end:
        projects = "".join(PROJECT.format(url=url, id=each.hostid) for url, each in clients.items())
        question = ASK_LAB.format(password=password, cpid=cpid, number=number, projects=projects)
        text = await ask(f"{lab}rpc.php", question.encode())
        for account in re.findall("<account>.*?</account>", text, re.DOTALL):
            if "<dont_request_more_work>0<" not in account:
                continue
            url = element_text(account, "url")
            key = element_text(account, "authenticator")
            client = clients.setdefault(url, FakeClient(key, queue_upload, cpid, cpus=_CORES))
            if client.tasks and (client.seqno + number) % rounds_per_job == 0:
                client.finish(next(iter(client.tasks)), codec.encode(0), options.job_seconds)
                upload_url, body = uploads.pop()
                await ask(urljoin(url, upload_url), body)
            if options.printing and (client.seqno + number) % _ROUNDS_PER_STATUS == 0:
                for index, task in enumerate(list(client.tasks)[:_CORES]):  # the running ones
                    client.trickles[index] = task, _status_report()
            client.seqno += 1
            client.take(await ask(f"{url}cgi", client.request()))
        await asyncio.sleep(_INTERVAL)
    return taken


async def crowd(
    lab: str, word: str, process: int, options: argparse.Namespace
) -> tuple[float, list[dict[str, list[float]]]]:
    """Run all computers; return the CPU time of the lab's *process*, and the answers' times."""
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session:
        numbers = range(options.computers)
        lives = asyncio.gather(*(live(session, lab, word, number, options) for number in numbers))
        await asyncio.sleep(_WARM_UP_SECONDS)
        before = cpu_seconds(process)
        await asyncio.sleep(options.seconds)
        return cpu_seconds(process) - before, await lives


def main() -> None:
    """Measure, and say whether the bars are met."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--programs", type=int, default=50)
    parser.add_argument("--computers", type=int, default=200)
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("--job-seconds", type=float, default=40.0)
    parser.add_argument("--printing", action="store_true", help="tasks send status reports")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name, "lab")
        environ = {**environment(), "UV_PYTHON_INSTALL_MIRROR": name}
        command = [sys.executable, "-m", "pyboinc", "lab"]
        serve = [*command, "serve", str(folder), "--serve", "127.0.0.1:0"]
        lab = subprocess.Popen(serve, env=environ, text=True)
        try:
            while not (folder / "url").exists():
                time.sleep(0.1)
            url = (folder / "url").read_text().strip()
            word = json.loads((folder / "lab.json").read_text())["word"]
            homes = []
            for person in range(PEOPLE):
                invite = [*command, "invite", str(folder), f"person{person}"]
                printed = subprocess.run(
                    invite, env=environ, stdout=-1, text=True, check=True
                ).stdout
                homes.append({**environ, "XDG_CONFIG_HOME": f"{name}/home{person}"})
                join = [sys.executable, "-m", *printed.split("\n")[1].split()]
                subprocess.run(join, env=homes[-1], stdout=subprocess.DEVNULL, check=True)
            for program in range(options.programs):
                place = Path(name, str(program))
                shutil.copytree(PROGRAMS, place)
                master = subprocess.Popen(
                    [
                        sys.executable,
                        "app_master.py",
                        str(_JOBS // options.programs),
                        "--lab",
                        "--quiet",
                    ],
                    cwd=place,
                    env=homes[program % PEOPLE],
                )
                while not (place / "pyboinc_checkpoint").exists():
                    assert master.poll() is None
                    time.sleep(0.05)
                master.kill()
                master.wait()
            cpu, by_computer = asyncio.run(crowd(url, word, lab.pid, options))
            memory = pss(lab.pid)
        finally:
            os.kill(lab.pid, signal.SIGTERM)
            lab.wait()
    taken = [each for times in by_computer for route in times.values() for each in route]
    scheduled = [each for times in by_computer for each in times["cgi"]]
    print(f"{options.programs} programs, {options.computers} computers, {len(taken)} requests")
    print(f"{sum(len(times['refused']) for times in by_computer)} of them refused for overload")
    # An overloaded lab answers fewer rounds than are due, so the share is counted for each round.
    share = cpu / len(scheduled) * options.computers / _INTERVAL
    print(verdict("share of a core", 100 * share, "%", 100, at_least=False))
    print(verdict("memory of the lab", memory, "MB", 300, at_least=False))
    print(verdict("a request, at the median", 1000 * median(taken), "ms", 20, at_least=False))
    print(verdict("a scheduler request", 1000 * median(scheduled), "ms", 20, at_least=False))


if __name__ == "__main__":
    main()
