"""What a Slurm allocation lends, and the seats that allocations use in turn."""

from __future__ import annotations

import math
import os
import shlex
from unittest.mock import Mock

import pytest

from pyboinc.errors import BackendError
from pyboinc.lab.clients import allocation, slurm
from pyboinc.lab.clients.allocation import Allocation
from pyboinc.lab.clients.seats import Seat
from pyboinc.worker.host_variables import SITE_VARIABLE

STATE = """\
<client_state>
<file>
    <name>wheel</name>
    <status>1</status>
    <sticky/>
</file>
<file>
    <name>partial</name>
    <status>0</status>
    <sticky/>
</file>
<file>
    <name>input</name>
    <status>1</status>
</file>
<active_task>
</client_state>
"""


@pytest.mark.parametrize(
    ("variables", "cores", "megabytes", "gpus"),
    [
        ({"SLURM_CPUS_ON_NODE": "4", "SLURM_MEM_PER_NODE": "500"}, 4, 500, ""),
        ({"SLURM_CPUS_ON_NODE": "4", "SLURM_MEM_PER_CPU": "100"}, 4, 400, ""),
        ({"SLURM_GPUS_ON_NODE": "2", "SLURM_MEM_PER_GPU": "300"}, 1, 600, ""),
        ({"SLURM_CPUS_ON_NODE": "99", "SLURM_MEM_PER_NODE": "0"}, 8, 1000, ""),
        ({"CUDA_VISIBLE_DEVICES": "0,1"}, 1, 1000, ""),  # inherited from the login node
        ({"CUDA_VISIBLE_DEVICES": "2", "SLURM_JOB_GPUS": "2"}, 1, 1000, "2"),
    ],
)
def test_allocation_lends_only_what_it_has(monkeypatch, variables, cores, megabytes, gpus):
    monkeypatch.setattr(allocation, "count_cores", lambda: 8)
    monkeypatch.setattr(allocation, "physical_memory", lambda: 1000 << 20)
    lent = Allocation.from_variables({"SLURM_JOB_ID": "5", "SECRET": "x", **variables}, None)
    assert (lent.cores, lent.memory, lent.ends_at) == (cores, megabytes << 20, math.inf)
    assert (lent.variables["CUDA_VISIBLE_DEVICES"], lent.has_gpus) == (gpus, bool(gpus))
    assert lent.variables["SLURM_JOB_ID"] == "5" and "SECRET" not in lent.variables


@pytest.mark.parametrize(
    ("left", "seconds"),
    [("1:59", 119), ("3:00:01", 10_801), ("2-01:00:00", 176_400), ("UNLIMITED", None)],
)
def test_time_left_is_read_for_the_right_element_of_an_array(monkeypatch, left, seconds):
    monkeypatch.setattr(slurm, "_run", lambda *command: f"51 0:05\n5 {left}\n")
    assert slurm.seconds_left("5") == seconds


@pytest.fixture
def hosts(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    return tmp_path / "pyboinc/hosts"


def test_seat_is_reused_only_after_its_allocation_has_ended(hosts):
    first, second = (Seat.claim("project", number) for number in "12")
    assert Seat.claim("project", "3").name == "slurm-3"
    first.release()
    assert Seat.claim("project", "4").name == first.name
    Seat.free({"2"})
    assert Seat.claim("project", "5").name == second.name
    assert Seat.holders() == {"3", "4", "5"}


def test_seat_with_a_checkpoint_is_taken_first(hosts):
    for seat in [Seat.claim("project", number) for number in "12"]:
        seat.release()
    (hosts / "slurm-2/project/slots/0").mkdir(parents=True)
    (hosts / "slurm-2/project/slots/0/checkpoint").write_text("state")
    assert Seat.claim("project", "3").name == "slurm-2"


def test_seat_links_the_complete_lasting_downloads_of_a_working_one(hosts):
    first, second = (Seat.claim("project", number) for number in "12")
    assert first.leads() and not second.leads()
    assert second.link_downloads() is None
    files = hosts / "slurm-1/project/projects/lab"
    files.mkdir(parents=True)
    for name in "wheel", "partial", "input":
        (files / name).touch()
    (hosts / "slurm-1/project/client_state.xml").write_text(STATE)
    assert second.link_downloads().count("<name>") == 1
    (linked,) = (hosts / "slurm-2/project/projects/lab").iterdir()
    assert linked.samefile(files / "wheel")


def test_allocation_is_lent_although_slurm_does_not_answer(monkeypatch, capsys):
    monkeypatch.setenv("SLURM_JOB_ID", "5")
    monkeypatch.setenv("PATH", "")
    assert Allocation.current().ends_at == math.inf
    assert "time limit is unknown" in capsys.readouterr().err
    monkeypatch.setenv("SLURM_JOB_END_TIME", "2000000000")
    assert Allocation.current().ends_at == pytest.approx(2e9 - allocation.MARGIN_SECONDS, abs=1)


def test_later_commands_ask_the_cluster_that_has_taken_the_submission(monkeypatch, tmp_path):
    monkeypatch.setenv("SLURM_CLUSTERS", "default")
    monkeypatch.setattr(slurm, "_run", lambda *command, on_delay: "4711;other\n")
    assert slurm.submit(tmp_path / "host.sh", "-M other", print) == "4711"
    assert os.environ["SLURM_CLUSTERS"] == "other"


@pytest.mark.parametrize(
    ("script", "early_words", "error"),
    [
        (
            "echo 'sbatch: error: sleeping and retrying' >&2",
            {"sbatch says: sleeping and retrying"},
            "sbatch says: sleeping and retrying; it has not finished within 0.5 s",
        ),
        ("", set(), "sbatch has not finished within 0.5 s"),
    ],
)
def test_sbatch_that_hangs_is_quoted(monkeypatch, tmp_path, script, early_words, error):
    (tmp_path / "sbatch").write_text(f"#!/bin/sh\n{script}\nexec sleep 60\n")
    (tmp_path / "sbatch").chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(slurm, "_DELAY_SECONDS", 0.05)
    monkeypatch.setattr(slurm, "_TIMEOUT_SECONDS", 0.5)
    heard = set()
    with pytest.raises(BackendError) as raised:
        slurm.submit(tmp_path / "host.sh", "", heard.add)
    assert (heard, str(raised.value)) == (early_words, error)


def test_requeued_allocation_returns_to_its_seat(hosts):
    first, second = (Seat.claim("project", number) for number in "12")
    first.release()
    assert Seat.claim("project", "2").name == second.name


@pytest.mark.parametrize(
    ("export", "assignments"),
    [("ALL", ["SCRATCH=/local/a b", "PATH=/site:/own"]), ("NONE", ["SCRATCH=/local/a b"])],
)
def test_jobs_get_what_the_site_has_added_or_changed(export, assignments):
    submitted = {"PATH": "/own", "SAME": "1", "ENVIRONMENT": "production"}
    received = {"SCRATCH": "/local/a b", **submitted, "PATH": "/site:/own", "ENVIRONMENT": "BATCH"}
    received |= {"SLURM_JOB_ID": "5", "SLURM_EXPORT_ENV": export, "BASH_FUNC_module%%": "() { }"}
    lent = Allocation.from_variables(received, None).with_site_variables(received, submitted)
    assert shlex.split(lent.variables[SITE_VARIABLE]) == assignments
    assert lent.variables["SCRATCH"] == "/local/a b" and "PATH" not in lent.variables


def test_failed_question_is_asked_again(monkeypatch):
    answers = [BackendError("Socket timed out"), "5 1:00\n"]
    monkeypatch.setattr(slurm, "_run", Mock(side_effect=answers))
    monkeypatch.setattr(slurm, "_RETRY_SECONDS", 0)
    assert slurm.seconds_left("5") == 60
