"""Tests of the administrator's commands and the lab's web forms, on running and stopped labs.

``LabSite`` runs a lab as a real process; its ``key`` is the administrator's, and computers attach
with its ``password``.  ``make_program`` creates a job directory whose master sums squares, and
``start_master`` starts that master.  ``wait_briefly`` returns whether it still runs.  An
``OfficeComputer`` is a fake BOINC client.  The lab calls a batch a *program*, and names it like
``ann/1a2b3c4d``.
"""

from __future__ import annotations

import re
import shlex
import signal
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from runs.cli_apps import run_cli
from runs.masters import Workdir, finish
from servers.lab_site import LabSite, OfficeComputer, key_of, kill, make_program, start_master
from servers.served_masters import wait_briefly

from pyboinc.jobs.jobdir import locks
from pyboinc.utils.messages.log import log


@pytest.fixture(autouse=True)
def _keep_log_handlers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Restore the log's handlers afterwards, as commands run in this process add their own."""
    monkeypatch.setattr(log, "handlers", list(log.handlers))


def administer(lab: LabSite, action: str, *words: object) -> str:
    """Run ``pyboinc lab ACTION DIR`` with these *words*, and return its output."""
    result = run_cli("lab", action, lab.workdir.path, *words)
    assert result.exit_code == 0, result.output
    return result.output


def post(lab: LabSite, key: str, form: str) -> tuple[int, str]:
    """Submit a *form* like a browser that is logged in with *key*; return status and text."""
    with closing(HTTPConnection(urlsplit(lab.address.url).netloc)) as browser:
        browser.request("POST", "/act", form, {"Cookie": f"pyboinc_lab={key}"})
        response = browser.getresponse()
        return response.status, response.read().decode()


def form_token(lab: LabSite, key: str, query: str) -> str:
    """Return the anti-forgery token in the confirmation form for *query*."""
    _, page = lab.address.get(f"?{query}", {"Cookie": f"pyboinc_lab={key}"})
    return re.search('"token" type="hidden" value="(.*?)"', page.decode())[1]


def test_abandoned_programs_are_cancelled_by_form_and_by_command(tmp_path: Path) -> None:
    lab = LabSite(tmp_path)
    keys = {}
    try:
        for number, name in enumerate(("ann", "bob")):
            person = lab.invite(name)
            keys[name] = key_of(person)
            master = start_master(make_program(tmp_path / name, 2), person)
            OfficeComputer(lab.address, lab.password, number).client_with_tasks(master)
            kill(master)
        ann, bob = re.findall("^[a-z]+/[0-9a-f]{8}", administer(lab, "status"), re.MULTILINE)
        (copy,) = (lab.workdir / "people/bob").iterdir()  # the lab's copy of his job directory
        assert run_cli("cancel", copy).output.endswith(f"lab cancel {lab.workdir.path} {bob}\n")
        assert run_cli("lab", "remove", lab.workdir.path, "nobody").exit_code == 2

        token = form_token(lab, keys["ann"], f"cancel={ann}")
        # Refused: no token, another person's token, another person's program, and an action that
        # only the administrator may take.
        for key, form in (
            (keys["ann"], f"cancel={ann}"),
            (lab.key, f"cancel={ann}&token={token}"),
            (keys["ann"], f"cancel={bob}&token={token}"),
            (keys["ann"], f"remove=office-0&token={token}"),
        ):
            assert post(lab, key, form)[0] == 403
        assert post(lab, keys["ann"], f"token={token}")[0] == 400
        assert "2 jobs of ann" in post(lab, keys["ann"], f"cancel={ann}&token={token}")[1]
        assert lab.address.get("?cancel=x/", {"Cookie": f"pyboinc_lab={lab.key}"})[0] == 400
        assert (
            "Cleaned 0"
            in post(lab, lab.key, f"clean=9&token={form_token(lab, lab.key, 'clean')}")[1]
        )
    finally:
        lab.kill(signal.SIGTERM)

    commands = ("cancel", bob), ("delete", ann), ("remove", "office-1"), ("status",)
    output = "".join(administer(lab, *command) for command in commands)
    assert "The lab is stopped" in output and re.search(f"{bob} .* to be cancelled", output)
    assert "Cleaned 0 finished programs" in administer(lab, "clean", "--older-than", 0)
    lab.start()
    try:
        output = administer(lab, "status")
    finally:
        lab.kill(signal.SIGTERM)
    assert re.search(f"{bob} .* 2 cancelled", output) and re.search("office-1#2 +removed", output)
    assert ann not in output
    text = (lab.workdir / "log").read_text()
    for line in (f"{ann}) is cancelled by ann", f"{bob}) is cancelled by the administrator"):
        assert line in text
    assert not any(secret in text for secret in (lab.key, lab.password, *keys.values()))


def test_backup_of_running_lab_finishes_its_batch(tmp_path: Path) -> None:
    """The original lab keeps working after the backup.  The master recovers on its own."""
    lab = LabSite(tmp_path)
    try:
        master = start_master(make_program(tmp_path / "job", 100), lab.invite("ann"))
        # This one keeps its jobs for now, or the master might finish with the original lab.
        slow_computer = OfficeComputer(lab.address, lab.password, 2)
        slow_computer.client_with_tasks(master)
        computer = OfficeComputer(lab.address, lab.password, 1)
        computer.client_with_tasks(master)
        computer.work()
        computer.work()
        administer(lab, "backup", tmp_path / "copy")
        computer.work()
        lab.kill(signal.SIGTERM)
        lab.workdir = Workdir(tmp_path / "copy")
        lab.start()
        while wait_briefly(master):
            computer.work()
            slow_computer.work()
        assert finish(master).stdout == "The answer is 328350\n"
        assert re.search("finished +100 done\n", administer(lab, "status"))
    finally:
        lab.kill(signal.SIGTERM)


def test_lab_of_an_earlier_version_is_not_opened_while_it_runs(tmp_path: Path) -> None:
    """The files and the held lock imitate a running lab of an earlier release of PyBOINC."""
    (tmp_path / "keys").mkdir()
    (tmp_path / "url").touch()
    lock = locks.take_lock(tmp_path / "keys/lock")
    result = run_cli("lab", "status", tmp_path)
    locks.release(lock)
    assert (result.exit_code, "restart it" in result.output) == (3, True)


def test_systemd_unit_starts_the_lab_with_the_given_flags(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The directory's name has the characters that a unit file must escape."""
    monkeypatch.chdir(tmp_path)
    flags = ["--serve=0.0.0.0:8080", "--hours=19-7", "--while-in-use"]
    result = run_cli("lab", "systemd", 'a "5%" $lab', "--project=.", *flags)
    assert "enable --now" in result.output
    (unit,) = tmp_path.glob("*/pyboinc-lab.service")
    command = shlex.split(re.search("^ExecStart=(.*)", unit.read_text(), re.MULTILINE)[1])
    assert command[3:6] == ["lab", "serve", f'{tmp_path}/a "5%%" $$lab']
    assert set(command[6:]) == {*flags, f"--project={tmp_path}"}


@pytest.mark.parametrize(("action", "words"), [("status", []), ("backup", ["copy"])])
def test_invalid_command_creates_nothing(action: str, words: list[str], tmp_path: Path) -> None:
    result = run_cli("lab", action, tmp_path / "lab", *words)
    assert (result.exit_code, "has no address yet" in result.output) == (2, True), result.output
    assert not list(tmp_path.iterdir())
