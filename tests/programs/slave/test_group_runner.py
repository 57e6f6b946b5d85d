"""Tests a task that brings further jobs, with real processes and a fake client."""

import sys

import pytest
from job_hosts.clients import Client, until

from pyboinc import codec
from pyboinc.shipping.archive import signing
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
from pyboinc.slave.group_format import FollowerReport, pack, unpack
from pyboinc.slave.seal import Seal

SLAVE = b"""
import os, signal, time
from pyboinc import *
from pyboinc import slave

order = pyboinc_get_input()
found = pyboinc_load_checkpoint(), os.listdir(), os.listdir(os.environ["TMPDIR"])
pyboinc_save_checkpoint(order)
for name in "left", os.environ["TMPDIR"] + "/left":
    open(name, "w").close()
print("doing", order)
if order == "raise":
    raise ValueError("it fails")
if order == "crash":
    os.kill(os.getpid(), signal.SIGSEGV)
if order == "trickle":
    pyboinc_send_trickle_up("halfway")
while order == "wait" and not os.path.exists("../../../go"):
    time.sleep(0.01)
pyboinc_return_output([order, *found])
if order.startswith("<"):
    task = slave.current().task
    task.critical.enter()  # as at the job's end
    task._channels.send("process_control_request", order)
    time.sleep(0.2)  # the job's own thread looks for orders meanwhile
"""

START = """
import sys
from pyboinc.slave import group_runner, volunteer
group_runner.CLOSING_SECONDS = float(sys.argv[1])
volunteer.main(sys.argv[2])
"""


@pytest.fixture(scope="module")
def key():
    return signing.generate()


class Group:
    def __init__(self, client, key, leader, *followers, max_size=1_000_000):
        self.client = client
        self._key = signing.public_key(key)
        zipped = uncompressed_zip({"app_slave.py": SLAVE})
        client.give("slave.zip", signing.sign_archive(zipped, "app_slave.py", key))
        client.give("in", codec.encode(leader))
        client.give("followers", pack([b"%d" % max_size, *map(codec.encode, followers)]))

    def start(self, closing_seconds=600):
        for name in "out", "sealed_out", "outcomes_0", "outcomes_1":
            self.client.give(name, None)
        command = [sys.executable, "-c", START, str(closing_seconds), self._key]
        return self.client.start(["sh", "-c", 'exec "$@" 2>> stderr.txt', "sh", *command])

    def run(self):
        assert self.client.ended(self.start())[0] == 0
        assert (self.client.slot / "boinc_finish_called").exists()

    def read(self, name):
        path = self.client.project / f"pyb_1_0_{name}"
        return path.read_bytes() if path.exists() else b""

    def leaders_output(self):
        sealed = self.read("sealed_out")
        return decode(sealed[: -len(Seal.at_end_of(sealed))])

    def reports(self, number=0):
        return list(map(FollowerReport.from_bytes, unpack(self.read(f"outcomes_{number}"))))


@pytest.fixture
def group(tmp_path, key):
    client = Client(tmp_path)
    yield lambda *orders, **options: Group(client, key, *orders, **options)
    client.close()


def decode(output):
    return codec.decode(output, codec.Registry({}))


def test_each_job_has_its_own_slot_output_and_messages(group):
    task = group("first", "trickle", "last")
    task.run()
    assert task.leaders_output() == ["first", None, [], []]
    trickling, last = task.reports()
    assert decode(trickling.output) == ["trickle", None, [], []]
    assert decode(last.output) == ["last", None, [], []]
    assert last.seal.stderr.startswith(b"doing last\n")
    assert (trickling.trickle[-7:], last.trickle) == (b"halfway", b"")
    assert not (task.client.slot / "trickle_up.xml").exists()
    assert (task.client.slot / "boinc_ufr_outcomes_0").exists()


@pytest.mark.parametrize(("order", "cause"), [("raise", b"it fails"), ("crash", b"signal 11")])
def test_follower_fails_alone(group, order, cause):
    task = group("first", order, "next")
    task.run()
    failed, following = task.reports()
    assert failed.output == b"" and cause in failed.seal.stderr
    assert decode(following.output) == ["next", None, [], []]


def test_leader_that_fails_ends_like_any_task(group):
    task = group("raise", "never")
    task.run()
    assert task.read("sealed_out") == task.read("outcomes_0") == b""
    assert "it fails" in (task.client.slot / "stderr.txt").read_text()


def test_report_that_is_too_large_is_left_out(group):
    task = group("first", "small", "large" * 1000, max_size=2000)
    task.run()
    assert [report.position for report in task.reports()] == [0]


def test_long_follower_continues_alone_and_resumes_from_its_own_checkpoint(group, tmp_path):
    task = group("first", "wait", "never")
    slot = task.client.slot
    process = task.start(closing_seconds=0)
    (running,) = until(task.reports)
    assert (running.position, running.seal) == (0, None)
    until(lambda: "doing wait" in (slot / "stderr.txt").read_text())
    assert not (slot / "boinc_finish_called").exists(), "the client would abort the task"
    task.client.send("<quit/>")
    assert task.client.ended(process)[0] == 0

    (tmp_path / "go").touch()
    task.run()
    (report,) = task.reports(1)
    assert decode(report.output) == ["wait", "wait", ["left"], ["left"]]
    assert task.leaders_output()[0] == "first"


def test_killed_task_keeps_the_outcomes_of_its_followers(group, tmp_path):
    task = group("first", "second", "wait", "never")
    process = task.start()
    stderr = task.client.slot / "stderr.txt"
    until(lambda: stderr.exists() and "doing wait" in stderr.read_text())
    process.kill()
    task.client.ended(process)

    (tmp_path / "go").touch()
    task.run()
    outputs = [each.output for each in task.reports(0) + task.reports(1) if each.seal]
    assert [decode(each)[:2] for each in outputs] == [["second", None], ["wait", "wait"]]


def test_group_that_keeps_failing_closes_and_stays_closed_after_a_restart(group):
    task = group("first", "raise", "raise", "raise", "never")
    task.run()
    task.run()
    assert [report.position for report in task.reports(0) + task.reports(1)] == [0, 1, 2]


@pytest.mark.parametrize("order", ["suspend", "quit", "abort"])
def test_order_that_comes_as_a_job_ends_closes_the_group(group, order):
    task = group("first", f"<{order}/>", "never")
    task.run()
    assert len(task.reports()) == 1
