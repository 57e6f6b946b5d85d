"""Tests of a served project's web pages: the JSON API, access control, and a real browser.

A *bench* is a served project that runs in this process, with fake BOINC clients.  ``client.ask()``
reports a client's finished tasks and asks for new ones; with ``seconds=0`` it only reports.
"""

from __future__ import annotations

import json
import os
import re
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from servers.browsers import chromium, click, text, until
from servers.served_bench import CallsAtOnce, ServedBench, output

from pyboinc import codec
from pyboinc.server.addresses import listen_at
from pyboinc.server.batch_database.records import InstanceExecution
from pyboinc.server.web.page_overview import Overview
from pyboinc.server.web.web_server import WebServer

HOSTILE = "<script>document.title = 'taken over'</script>\x1b[31m"
"""Text from a volunteer's computer that would do harm if it were interpreted."""


class Site:
    """A project's web server on a port of its own, and the project behind it."""

    def __init__(self, bench: ServedBench) -> None:
        self.bench = bench
        self.port = 0
        self.start()
        self.url = f"http://127.0.0.1:{self.port}{bench.project.identity.path}"

    def start(self) -> None:
        """Start the web server, on the same port as before if it has run already."""
        self.web = WebServer(self.bench.project, self.bench.work, CallsAtOnce())
        sock = listen_at("127.0.0.1", self.port)
        self.port = sock.getsockname()[1]
        self.web.start(sock)

    def stop(self) -> None:
        """Stop the web server."""
        self.web.request_stop()
        self.web._thread.join()

    @property
    def overview(self) -> Overview:
        """The object that computes and caches the data of the main page."""
        return self.web.pages.overview

    def get(self, path: str = "", **headers: str) -> tuple[int, str]:
        """Request *path*, relative to the project's URL; return the status and the text."""
        http_headers = {name.replace("_", "-"): value for name, value in headers.items()}
        request = urllib.request.Request(self.url + path, headers=http_headers)
        try:
            with urllib.request.urlopen(request, timeout=20) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as refusal:
            with refusal:
                return refusal.code, refusal.read().decode()

    def json(self, path: str) -> Any:
        """Request *path* from the API, assert that it succeeds, and return the parsed JSON."""
        status, text = self.get(f"api/{path}")
        assert status == 200, text
        return json.loads(text)

    def current_batch(self) -> Any:
        """Return the API's overview of the batch, bypassing the cache."""
        self.overview._cache_expiry = 0.0
        return self.json("batch")


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """A project with five jobs: one is done, one has failed, and three are queued."""
    bench = ServedBench(tmp_path, clients=2)
    bench.create(2, max_errors=1)
    good = bench.client(1, cpus=2, domain_name="desk7")
    bad = bench.client(2)
    good.ask()
    good.finish("1_0_0", output(np.int64(42)))
    for name in [task for task in good.tasks if task != "1_0_0"]:
        good.trickles[1] = name, f"said: {HOSTILE}"
        good.fail(name, stderr=f"Traceback\nValueError: {HOSTILE}")
    good.ask(seconds=0)
    bad.ask()
    for name in list(bad.tasks):
        bad.fail(name, stderr=f"Traceback\nValueError: {HOSTILE}")
    bad.ask(seconds=0)
    bench.create(3)
    site = Site(bench)
    yield site
    site.stop()
    bench.jobs.store.close()


# ---------------------------------------------------------------- the JSON API


def test_every_job_is_in_one_state_and_the_numbers_add_up(site: Site) -> None:
    jobs = site.current_batch()["jobs"]

    assert jobs == {"total": 5, "done": 1, "failed": 1, "running": 0, "queued": 3}
    for state in ("done", "failed", "running", "queued"):
        listed = site.json(f"jobs?state={state}")["jobs"]
        assert len(listed) == jobs[state]
        assert {job["state"] for job in listed} <= {state}


def test_pages_show_latest_committed_state(site: Site) -> None:
    before = site.current_batch()["jobs"]
    client = site.bench.client(1, cpus=4)
    client.ask()

    assert client.tasks
    assert site.current_batch()["jobs"]["running"] == before["running"] + len(client.tasks)


def test_errors_are_grouped_by_cause(site: Site) -> None:
    (error,) = site.current_batch()["errors"]

    assert error == {"cause": f"ValueError: {HOSTILE}", "instances": 2, "job": 1}


def test_hosts_are_listed_with_their_results(site: Site) -> None:
    hosts = {host["name"]: host for host in site.current_batch()["hosts"]}

    assert [(host["successes"], host["errors"]) for host in hosts.values()] == [(1, 1), (0, 1)]
    assert {(host["kind"], host["system"]) for host in hosts.values()} == {
        ("client", "Linux Debian")
    }
    assert hosts["boinc-1"]["domain_name"] == "desk7"


def test_job_page_shows_attempts_and_stderr(site: Site) -> None:
    job = site.json("jobs/1")

    assert job["state"] == "failed"
    assert [instance["outcome"] for instance in job["instances"]] == ["client error"] * 2
    assert all(HOSTILE in instance["stderr"] for instance in job["instances"])


def test_pages_hide_credentials_in_failures(site: Site) -> None:
    stderr = "Traceback\nOSError: postgresql://ada:made-up-123@db/runs"
    site.bench.jobs.store.execute("update result set stderr = ?", (stderr,))

    for shown in map(json.dumps, (site.current_batch(), site.json("jobs"), site.json("jobs/1"))):
        assert "ada:***@db" in shown
        assert "made-up-123" not in shown


def test_long_job_list_is_paginated(site: Site) -> None:
    first = site.json("jobs?most=2")
    second = site.json(f"jobs?most=2&first={first['next']}")

    assert [job["index"] for job in first["jobs"] + second["jobs"]] == [0, 1, 2, 3]
    assert site.json("jobs?first=4")["next"] is None


def test_a_batch_is_named_after_its_program_and_folder(site: Site) -> None:
    assert (site.current_batch()["program"], site.current_batch()["folder"]) == (
        "",
        site.bench.path.name,
    )
    (site.bench.path / ".pyboinc/run.json").write_text('{"program": "fit\\n.py"}')
    assert site.current_batch()["program"] == "fit\\n.py"
    assert site.json("jobs/0")["program"] == "fit\\n.py"


def test_inputs_and_results_are_shown_as_values(site: Site) -> None:
    first, second = site.json("jobs?most=2")["jobs"]
    assert first["input"] == "<8 bytes, which only the program itself can read>"
    assert (first["output"], second["output"]) == ("42", "")
    assert site.json("jobs/0")["output"] == "42"


def test_calls_of_a_function_are_shown_in_the_list(site: Site) -> None:
    """For a pool's job with several calls, the list shows the first call and its result."""
    store = site.bench.jobs.store
    path = site.bench.path
    calls = codec.encode([[np.float64(1.0), 2.0]])
    (path / ".pyboinc/spool").write_bytes(calls)
    (path / "new/1_0.out").write_bytes(codec.encode(([np.float64(0.5), 0.7], {})))
    store.execute("update workunit set slave = 'fit.model.call.py', size = ?", (len(calls),))

    first, second = site.json("jobs?most=2")["jobs"]
    assert (first["input"], first["output"]) == ("model(1.0) ...", "0.5 ...")
    assert (second["input"], second["output"]) == ("model(1.0) ...", "")
    job = site.json("jobs/0")
    assert (job["calls"], job["slave"]) == ("model(1.0) = 0.5\nmodel(2.0) = 0.7", "model() of fit")


def test_running_jobs_show_progress(site: Site, tmp_path: Path) -> None:
    bench = site.bench
    slots = tmp_path / ".pyboinc/local/slots"
    # A progress report has the fraction done and its growth per second.
    for slot, report in enumerate(("0.25 0.01", "0.75 0.01")):
        (slots / str(slot)).mkdir(parents=True)
        (slots / str(slot) / "in").write_bytes(b"x")
        (slots / str(slot) / "fraction_done").write_text(report)
        unsent = bench.jobs.unsent.take()
        assert unsent is not None
        job, result = unsent
        bench.jobs.send(job, result.instance, f"host-{slot}", InstanceExecution(slot))
        sent = job.results[result.instance].sent_time or 0.0
        # An instance counts as running if its input file has the time at which it was sent.
        os.utime(slots / str(slot) / "in", (sent, sent))
    bench.jobs.commit()
    batch = site.current_batch()
    assert [(job["index"], job["fraction"]) for job in batch["at_work"]] == [(3, 0.75), (2, 0.25)]
    assert (batch["jobs"]["running"], batch["jobs"]["queued"]) == (2, 1)
    assert batch["fraction_done"] == pytest.approx(3 / 5)
    assert batch["time_left"] == pytest.approx(2 / 0.02)
    assert site.json("jobs/3")["fraction"] == 0.75
    assert [job["index"] for job in site.json("jobs?state=running")["jobs"]] == [2, 3]


def test_results_are_counted_over_time(site: Site) -> None:
    results = site.current_batch()["results"]
    assert sum(results["counts"]) == 1 and results["seconds"] >= 1.0


def test_the_bars_of_a_finished_batch_fill_the_chart(site: Site) -> None:
    client = site.bench.client(1, cpus=4)
    client.ask()
    for name in list(client.tasks):
        client.finish(name, output(7))
    client.ask(seconds=0)
    site.bench.jobs.store.execute("update result set received_time = 1000 + 100 * (workunit % 10)")
    counts = site.current_batch()["results"]["counts"]
    assert sum(counts) == 4 and counts[0] > 0 and counts[-1] > 0


def test_viewers_share_cached_query(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[int] = []
    compute = site.overview.compute
    monkeypatch.setattr(site.overview, "compute", lambda: calls.append(1) or compute())
    site.overview._cache_expiry = 0.0
    first = site.json("batch")
    site.overview._cache_expiry += 1e6

    assert [site.json("batch") for _ in range(5)] == [first] * 5
    assert len(calls) == 1


# ---------------------------------------------------------------- access control


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("api/jobs?state=lost", 400),
        ("api/jobs?first=-1", 400),
        ("api/jobs?most=1e9", 400),
        ("api/jobs?first=9999999999999", 400),
        ("api/jobs/99", 404),
        ("api/jobs/../batch", 404),
        ("jobs/..%2f..%2fkeys", 404),
        ("static/index.html", 404),
    ],
)
def test_invalid_query_is_rejected(site: Site, path: str, status: int) -> None:
    assert site.get(path)[0] == status


def test_dns_rebinding_is_rejected(site: Site) -> None:
    assert site.get("api/batch", Host="evil.example:8080")[0] == 403
    assert site.get("api/batch", Host=f"localhost:{site.port}")[0] == 200


def test_non_loopback_address_requires_key(site: Site) -> None:
    site.bench.project.is_private = False
    key = site.bench.keys[0]

    assert site.get("api/batch")[0] == 401
    assert site.get("api/jobs/1")[0] == 401
    assert site.get("api/batch", Authorization=f"Bearer {key[:-1]}")[0] == 401
    assert site.get("api/batch", Authorization="Bearer \u00e9")[0] == 401
    assert site.get("api/batch", Cookie=f"pyboinc_key={key}")[0] == 200
    assert site.get("api/batch", Authorization=f"Bearer {key}")[0] == 200
    page = site.get()[1]
    assert "ValueError" not in page and key not in page


def test_a_client_finds_the_scheduler_on_the_page(site: Site) -> None:
    """A BOINC client reads the page in lines of fewer than 256 bytes."""
    status, page = site.get()
    scheduler = f"{site.bench.project.identity.url}cgi"

    assert status == 200
    assert f'<link rel="boinc_scheduler" href="{scheduler}">' in page.splitlines()
    assert f"<scheduler>{scheduler}</scheduler>" in page
    assert max(map(len, page.splitlines())) < 256


def test_page_cannot_load_external_resources(site: Site) -> None:
    with urllib.request.urlopen(site.url, timeout=20) as answer:
        policy = answer.headers["Content-Security-Policy"]
        page = answer.read().decode()

    assert policy.startswith("default-src 'none'; script-src 'self'")
    assert "unsafe" not in policy
    assert re.findall(r'(?:src|href)="(?!/|data:,|http://127\.0\.0\.1:8080)([^"]*)"', page) == []


# ---------------------------------------------------------------- in a browser


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    with chromium() as chromium_browser:
        yield chromium_browser


def test_page_shows_progress_and_updates_itself(site: Site, browser: Any) -> None:
    browser.get(site.url)
    until(browser, lambda page: "2 of 5 jobs finished" in text(page, "#summary"))
    loaded = browser.execute_script(
        "return performance.getEntriesByType('resource').map((one) => one.name)"
    )
    assert loaded and all(url.startswith(site.url) for url in loaded)
    assert text(browser, "#jobs-queued b") == "3"
    assert text(browser, "#far") == "40 %"
    client = site.bench.client(1, cpus=4)
    client.ask()
    for name in list(client.tasks):
        client.finish(name, output(7))
    client.ask(seconds=0)

    until(browser, lambda page: text(page, "#jobs-queued b") == "0")
    until(browser, lambda page: "5 jobs finished, 1 of them failed" in text(page, "#summary"))


def test_local_work_is_not_listed_under_invented_hosts(site: Site, browser: Any) -> None:
    jobs = site.bench.jobs
    for slot in range(2):
        job, result = jobs.unsent.take()
        jobs.send(job, result.instance, f"host-{slot}", InstanceExecution(slot))
    jobs.commit()
    browser.get(site.url)
    until(browser, lambda page: "this computer" in text(page, "main"))
    shown = text(browser, "main")
    assert "host-" not in shown
    assert shown.count("the server's own workers") == 1
    assert "boinc-1 (desk7)" in shown


def test_untrusted_markup_is_shown_as_text(site: Site, browser: Any) -> None:
    browser.get(f"{site.url}jobs/1")
    until(browser, lambda page: "Job 1" in text(page, "#summary"))

    shown = HOSTILE.split("\x1b", maxsplit=1)[0]
    assert f"{shown}\\u{{1b}}[31m" in text(browser, "pre.printed")
    assert f"said: {shown}" in text(browser, ".said")
    assert browser.title.startswith("Job 1")
    assert browser.execute_script("return document.querySelectorAll('main script').length") == 0


def test_the_saved_page_needs_no_server(site: Site, browser: Any, tmp_path: Path) -> None:
    html = site.web.pages.render_snapshot()
    assert not any(key in html for key in site.bench.keys)
    (tmp_path / "page.html").write_text(html, "utf-8")
    browser.get((tmp_path / "page.html").as_uri())
    until(browser, lambda page: "2 of 5 jobs finished" in text(page, "#summary"))
    assert "Saved when the server ended" in text(browser, "#summary")
    assert browser.execute_script("return performance.getEntriesByType('resource')") == []
    click(browser, "link text", "failed")
    until(browser, lambda page: len(page.find_elements("css selector", ".jobs tbody tr")) == 1)
    assert "<script>document.title" in text(browser, ".jobs")
    assert "taken over" not in browser.title


def test_the_page_fits_a_phone(site: Site, browser: Any) -> None:
    try:
        for path, expected_text in (("", "jobs finished"), ("jobs/1", "Job 1")):
            browser.get(site.url + path)
            until(
                browser,
                lambda page, expected_text=expected_text: expected_text in text(page, "#summary"),
            )
            assert text(browser, "h1") == site.bench.path.name
            for width in (360, 1200):
                size = {"width": width, "height": 800, "deviceScaleFactor": 1}
                size["mobile"] = width < 600
                browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
                assert browser.execute_script("return document.body.scrollWidth") <= width
    finally:
        browser.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


def test_jobs_can_be_filtered_by_state(site: Site, browser: Any) -> None:
    browser.get(site.url)
    until(browser, lambda page: "jobs finished" in text(page, "#summary"))
    click(browser, "link text", "failed")
    until(browser, lambda page: "?state=failed" in page.current_url)
    until(
        browser,
        lambda page: len(page.find_elements("css selector", "h2 + nav + div tbody tr")) == 1,
    )
    click(browser, "css selector", "h2 + nav + div tbody a")

    until(browser, lambda page: text(page, "#summary") == "Job 1 (1_1): failed")


def test_page_asks_for_key_and_remembers_it(site: Site, browser: Any) -> None:
    site.bench.project.is_private = False
    browser.get(site.url)
    until(browser, lambda page: page.find_element("id", "login").is_displayed())
    field = browser.find_element("name", "key")
    field.send_keys("wrong\n")
    until(browser, lambda page: "not an account key" in text(page, "#refused"))
    assert text(browser, "main") == ""
    field.clear()
    field.send_keys(site.bench.keys[0] + "\n")
    until(browser, lambda page: "jobs finished" in text(page, "#summary"))

    browser.get(f"{site.url}jobs/1")
    until(browser, lambda page: "Job 1" in text(page, "#summary"))
    assert "pyboinc_key" not in browser.execute_script("return document.cookie")


def test_page_reports_outage_and_reconnects(site: Site, browser: Any) -> None:
    browser.get(site.url)
    until(browser, lambda page: "jobs finished" in text(page, "#summary"))
    site.stop()
    until(browser, lambda page: "does not answer" in text(page, "#summary"))
    site.start()
    until(browser, lambda page: "jobs finished" in text(page, "#summary"))
