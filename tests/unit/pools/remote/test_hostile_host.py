"""Tests that a host gains nothing from the requests, files and messages that it returns."""

from __future__ import annotations

import json
import logging
import os
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from pools.pool_files import Landing, needs_of

from pyboinc.errors import RejectedResult
from pyboinc.pools.job_output import unpack_output
from pyboinc.pools.remote.file_requests import FileRequests
from pyboinc.pools.remote.observation import Observation
from pyboinc.pools.remote.packing.requirements import Requirements
from pyboinc.pools.remote.results.destinations import is_in_installation
from pyboinc.pools.remote.results.messages import show_messages
from pyboinc.pools.remote.results.trial_records import TrialRecord
from pyboinc.pools.remote.work_directories import WorkDirectories
from pyboinc.pools.returned_paths import RETURNED_PATHS
from pyboinc.shipping.archive.credential_guard import CredentialGuard
from pyboinc.slave.call_format import APPENDED, BEGUN, WRITTEN
from pyboinc.slave.calls.results.call_report import MAX_REPORT_BYTES, CallReport
from pyboinc.slave.calls.results.log_records import HANDLING_LOGGER


@pytest.fixture
def landing(tmp_path):
    """A job of an earlier release, whose trial has seen ``*.txt`` and ``../results/*.csv``."""
    job = tmp_path / "job"
    job.mkdir()
    (job / "input.txt").write_text("input")
    (job / "run.txt").write_text("#!/bin/sh\n")
    (job / "link.txt").symlink_to("input.txt")
    landing = Landing(job)
    requirements = Requirements(returns_any_file=True, are_hosts_private=True)
    trial = TrialRecord(True, ["*.txt", "*/a.dat", "../results/*.csv", "[0-9]"])
    landing.sent_with(requirements.with_files({"input.txt": ""}), trial)
    yield landing
    RETURNED_PATHS.clear()


OUTSIDE = "is outside the directories"
UNNAMED = "comes from a public host"


@pytest.mark.parametrize("kind", [WRITTEN, APPENDED, BEGUN], ids=["written", "appended", "begun"])
@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("notes.md", OUTSIDE),
        ("1.sh", OUTSIDE),
        ("x.txt/run.sh", OUTSIDE),
        (".hidden.txt", OUTSIDE),
        (".git/a.dat", OUTSIDE),
        ("../a.dat", OUTSIDE),
        ("../a.txt", OUTSIDE),
        ("../../results/a.csv", OUTSIDE),
        ("input.txt", "would replace an input"),
        ("run.txt", "would replace a program"),
        ("link.txt", "would replace a link"),
    ],
)
def test_file_that_no_trial_has_allowed_is_left_out(tmp_path, landing, name, reason, kind):
    [problem] = landing.receive(name, kind=kind).values()
    assert reason in problem
    files = (path for path in tmp_path.rglob("*") if path.is_file())
    assert not any(b"from a host" in path.read_bytes() for path in files)


def test_pattern_of_a_trial_lets_no_file_of_a_public_host_in(landing):
    landing.sent_with(
        Requirements(returns_any_file=True, are_hosts_private=False), landing.job.trial
    )
    assert UNNAMED in landing.receive("a.txt")["a.txt"]
    assert not (landing.path / "a.txt").exists()


EXECUTED = "has a name that tools execute"
INSTALLED = "is inside a Python or conda installation"
OURS = "has the name of one of PyBOINC's own files"

EMPTY_FILES = [
    ".git/annex/objects/other",
    "a/pyvenv.cfg",
    "tools/b/conda-meta/history",
    "c/lib/python3.12/os.py",
    "../../elsewhere/conda-meta/history",
]
LINKS = {
    "shared": "../../elsewhere",
    "cache": ".cache",
    "diary.lnk": "../diary.txt",
    "hidden.lnk": ".cache/a.txt",
    "words.lnk": "token.json",
    "annexed.lnk": ".git/annex/objects/a",
    "large.lnk": "../../elsewhere/large.dat",
}


@pytest.fixture
def project(tmp_path, monkeypatch):
    """A script in ``~/study``, whose variables name ``~`` and ``disk``."""
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    for name in ("home/study/data", "home/study/.cache", "home/mail", "disk", "scratch"):
        (tmp_path / name).mkdir(parents=True)
    job = tmp_path / "home/study"
    (job / "input.txt").write_text("input")
    (job / "run.txt").write_text("#!/bin/sh\n")
    (job / "link.txt").symlink_to("input.txt")
    (job / "out").symlink_to(tmp_path / "scratch")
    (job / "up").symlink_to("..")
    (job / "data/mail").symlink_to(tmp_path / "home/mail")
    for name, target in LINKS.items():
        (job / name).symlink_to(target)
    for name in EMPTY_FILES:
        (job / name).parent.mkdir(parents=True, exist_ok=True)
        (job / name).touch()
    program = SimpleNamespace(
        job_directory=str(job),
        include_root=str(job),
        working_directory=str(job),
        path_for=lambda name: os.path.normpath(job / name),
        name_of=lambda path: os.path.relpath(path, job),
        sources={},
    )
    named = SimpleNamespace(paths={str(tmp_path / "home"), str(tmp_path / "disk")})
    yield SimpleNamespace(program=program, named_directories=named, string_constants=list)
    RETURNED_PATHS.clear()


@pytest.mark.parametrize("kind", [WRITTEN, APPENDED], ids=["written", "appended"])
@pytest.mark.parametrize("is_private", [True, False], ids=["private", "public"])
@pytest.mark.parametrize(
    ("name", "reason_if_private"),
    [
        ("notes.md", None),
        ("runs/7/.state/done.json", None),
        ("out/a.csv", None),
        ("../../disk/new/a.csv", None),
        ("../a.csv", OUTSIDE),
        ("../mail/a.csv", OUTSIDE),
        ("../../disk2/a.csv", OUTSIDE),
        ("up/a.csv", "is behind the link up"),
        ("data/mail/a.csv", "is behind the link mail"),
        ("Makefile", EXECUTED),
        ("data/GNUmakefile", EXECUTED),
        ("1.sh", EXECUTED),
        ("pyproject.toml", EXECUTED),
        ("data/.envrc", EXECUTED),
        ("data/.git/hooks/pre-commit", EXECUTED),
        ("venv/bin/activate", EXECUTED),
        (".anything", "is hidden"),
        ("pyboinc.toml", OURS),
        ("data/PyBOINC.toml", OURS),
        ("a/pip.conf", INSTALLED),
        ("tools/b/lib/libm.so.6", INSTALLED),
        ("c/lib/python312.zip", INSTALLED),
        ("shared/ssl/cacert.pem", INSTALLED),
        ("tools/lib/table.csv", None),
        ("input.txt", "would replace an input"),
        ("run.txt", "would replace a program"),
        ("link.txt", "would replace a link"),
    ],
)
def test_file_without_a_pattern_arrives_only_from_a_private_host(
    project, name, reason_if_private, is_private, kind
):
    job = Path(project.program.job_directory)
    landing = Landing(job)
    requirements = Requirements(returns_any_file=True, are_hosts_private=is_private)
    directories = WorkDirectories(project).for_outputs()
    landing.sent_with(requirements.with_files({"input.txt": ""}), work_directories=directories)
    problems = landing.receive(name, kind=kind)

    reason = reason_if_private if is_private or reason_if_private is OURS else UNNAMED
    assert [reason in problem for problem in problems.values()] == ([True] if reason else [])
    has_arrived = (job / name).exists() and b"from a host" in (job / name).read_bytes()
    assert has_arrived == (reason is None)


@pytest.mark.parametrize(
    ("name", "arrives"),
    [("results/1.csv", True), ("1.csv", True), ("lib/libm.so.6", False), ("pip.conf", False)],
)
def test_project_that_is_a_virtual_environment_gets_its_results(project, name, arrives):
    job = Path(project.program.job_directory)
    (job / "pyvenv.cfg").touch()
    landing = Landing(job)
    requirements = Requirements(returns_any_file=True, are_hosts_private=True)
    landing.sent_with(requirements, work_directories=["."])
    landing.receive(name)
    assert (job / name).exists() == arrives


@pytest.mark.parametrize("is_private", [True, False], ids=["private", "public"])
@pytest.mark.parametrize(
    "name",
    [
        "PyBOINC.toml",
        ".pyboinc.toml",
        "runs/1/pyboinc.toml",
        "runs/pyboinc.toml.txt",
        "runs/pyboinc.toml.toml",
        "runs/pyboinc.toml/a.txt",
        "linked.txt",
        "linked.toml",
        "config/pyboinc/lab.json",
    ],
)
def test_no_pattern_lets_a_host_return_settings(tmp_path, monkeypatch, name, is_private):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    (tmp_path / "pyboinc.toml").symlink_to("linked.txt")
    (tmp_path / "sub").mkdir()
    (tmp_path / "sub/pyboinc.toml").symlink_to("../linked.toml")
    landing = Landing(tmp_path)
    landing.sent_with(
        Requirements(returns_any_file=True, are_hosts_private=is_private), TrialRecord(True, [name])
    )
    assert [*landing.receive(name, kind=WRITTEN).values()] == [OURS]

    landing.sent_with(Requirements(outputs=[name], are_hosts_private=is_private))
    with pytest.raises(RejectedResult, match=f"{OURS}|is hidden"):
        landing.receive(name)
    assert not (tmp_path / name).exists()


@pytest.mark.parametrize("is_private", [True, False], ids=["private", "public"])
@pytest.mark.parametrize(
    ("name", "is_sent_if_private"),
    [
        ("data/a.csv", True),
        ("out/a.csv", True),
        ("../../disk/a.csv", True),
        ("../diary.txt", False),
        ("../mail/a.txt", False),
        ("up/diary.txt", False),
        ("data/mail/a.txt", False),
        (".cache/a.txt", False),
        ("data/.a.txt", False),
        ("token.json", False),
        ("passwords.txt", False),
        ("pyboinc.toml", False),
        ("PyBOINC.toml.txt", False),
        ("cache/a.txt", False),
        ("diary.lnk", False),
        ("hidden.lnk", False),
        ("words.lnk", False),
        ("large.lnk", True),
        ("annexed.lnk", True),
    ],
)
def test_file_without_a_pattern_is_sent_on_request_only_to_a_private_host(
    project, name, is_sent_if_private, is_private
):
    Path(project.program.job_directory, name).write_text("1")
    assert is_granted(requests_of(project, is_private), name) is (is_private and is_sent_if_private)


def is_granted(requests, name):
    return name in requests.grant(Mock(), [name], are_inputs=True).requested_files


def requests_of(project, is_private=True):
    needs = needs_of(project.program.job_directory, is_private)
    guard = CredentialGuard(sends_jobs=lambda: True)
    return FileRequests(
        needs, WorkDirectories(project), writers=None, returned_versions=None, guard=guard
    )


@pytest.mark.parametrize("is_private", [True, False], ids=["private", "public"])
@pytest.mark.parametrize(
    ("before", "after", "is_hosts_own"),
    [(None, None, True), ("words", None, False), (None, "words", False)],
    ids=["new", "appended to the user's", "overwritten by the program"],
)
def test_returned_file_is_sent_again_only_if_hosts_supplied_all_of_it(
    project, before, after, is_hosts_own, is_private
):
    path = Path(project.program.job_directory, "token.json")
    if before:
        path.write_text(before)
    landing = Landing(path.parent, outputs=["*.json"])
    landing.receive(path.name, b"", kind=APPENDED)
    if after:
        path.write_text(after)
    requests = requests_of(project, is_private)
    assert is_granted(requests, path.name) is (is_private and is_hosts_own)
    assert bool(requests.needs.select([path.name]).sent) is is_hosts_own


def test_file_that_the_function_spells_out_is_given_without_its_directory(tmp_path, project):
    project.string_constants = lambda: ["../../a.csv"]
    for name in ("a.csv", "b.csv"):
        (tmp_path / name).touch()
    allowed = filter(requests_of(project).is_requestable, ["../../a.csv", "../../b.csv"])
    assert list(allowed) == ["../../a.csv"]


def test_project_below_a_directory_named_like_part_of_a_prefix_gets_its_results(tmp_path):
    (tmp_path / "conda-meta").mkdir()
    study = str(tmp_path / "share/study")
    assert not is_in_installation(f"{study}/1.csv", [study])
    assert not is_in_installation("/share/results/1.csv", [study])
    assert is_in_installation(str(tmp_path / "lib/libm.so.6"), [study])


def test_link_beside_a_script_in_the_home_directory_gives_no_files(tmp_path, project):
    home = tmp_path / "home"
    (home / "data").symlink_to(tmp_path / "scratch")
    project.program.include_root = project.program.working_directory = str(home)
    directories = WorkDirectories(project)
    assert str(home / "data") in directories.for_outputs()
    assert directories.for_inputs() == [str(tmp_path / "disk")]


def test_requested_file_with_a_password_reaches_no_job(project):
    job = Path(project.program.job_directory)
    (job / "1.ini").write_text("size = 1")
    (job / "2.ini").write_text("db_pass" + 'word = "dummy-4711-words"')
    requests = requests_of(project)
    call = Mock(extra_paths=frozenset())
    assert requests.grant(call, ["2.ini"], are_inputs=True) == Observation()
    granted = requests.grant(call, ["1.ini"], are_inputs=True)
    assert granted.requested_files == {"1.ini"}


def test_file_goes_with_every_job_once_a_second_call_has_requested_it(project):
    requests = requests_of(project)
    common = []
    for call in (Mock(extra_paths=frozenset()), Mock(extra_paths=frozenset())):
        requests.needs.add(requests.grant(call, ["input.txt"], are_inputs=True))
        common.append(requests.needs.known.common_files)
    assert common == [set(), {"input.txt"}]


@pytest.mark.parametrize("is_stored", [False, True], ids=["named before", "named afterwards"])
@pytest.mark.parametrize(
    ("pattern", "name", "arrives"),
    [
        (".state/", ".state/a.json", True),
        ("runs/*/.done_*", "runs/1/.done_7", True),
        ("**/.zarray", "a.zarr/x/.zarray", True),
        ("runs/", "runs/.state/a.json", False),
        ("*", ".state", False),
        ("**/a.json", ".state/a.json", False),
        ("?state", ".state", False),
        (".*", ".state", False),
        (".state/", ".state/.more", False),
        (".git/", ".git/hooks/pre-commit", False),
        (".*rc", ".envrc", False),
        (".python-version", ".python-version", False),
        (".pyboinc/", ".pyboinc/returned", False),
        (".state/", ".state/run.sh", False),
        (".state/", ".state/a.py", False),
        (".state/", ".state/pyboinc.toml", False),
        (".tools/", ".tools/etc/pip.conf", False),
        ("../.aws/", "../.aws/config", False),
    ],
)
def test_hidden_file_of_a_public_host_needs_a_pattern_that_spells_it_out(
    project, pattern, name, arrives, is_stored
):
    job = Path(project.program.job_directory)
    (job / ".tools/conda-meta").mkdir(parents=True)
    landing = Landing(job)
    outputs = [] if is_stored else [pattern]
    landing.sent_with(
        Requirements(outputs=outputs, returns_any_file=is_stored, are_hosts_private=False)
    )
    landing.outputs = [pattern]
    with suppress(RejectedResult):
        landing.receive(name, kind=WRITTEN)
    path = job / name
    assert (path.exists() and b"from a host" in path.read_bytes()) == arrives


@pytest.mark.parametrize(
    ("name", "arrives"),
    [(".7.done", True), (".state/a.json", True), (".zshenv", False), (".git/x.done", False)],
)
def test_hidden_file_arrives_only_if_the_function_spells_it_out(project, name, arrives):
    job = Path(project.program.job_directory)
    landing = Landing(job)
    requirements = Requirements(returns_any_file=True, are_hosts_private=True)
    landing.sent_with(
        requirements, hidden_names=[".done", ".git", ".state"], work_directories=["."]
    )
    landing.receive(name, kind=WRITTEN)
    assert (job / name).exists() == arrives


@pytest.mark.parametrize(
    ("constants", "added"),
    [
        (["../results/fit_", ".txt"], ["home/results"]),
        (["..", "mail", "fit_"], ["home/mail"]),
        (["~/mail/fit_"], ["home/mail"]),
        (["../results", "../../disk2/a/b/fit_"], ["home/results", "disk2/a/b"]),
        (["../diary.txt"], ["home/diary.txt"]),
        (["..", "new"], ["home/new"]),
        (["..", "...", "../.config/a", "../", "../../", "~/", ".."], []),
    ],
)
def test_directory_that_the_function_spells_out_is_a_work_directory(
    tmp_path, project, constants, added
):
    usual = set(WorkDirectories(project).for_outputs())
    project.string_constants = lambda: constants
    found = set(WorkDirectories(project).for_outputs())
    assert found - usual == {str(tmp_path / name) for name in added}


def test_host_can_request_nothing_beside_a_script_in_the_home_directory(tmp_path, project):
    project.program.include_root = project.program.working_directory = str(tmp_path / "home")
    assert WorkDirectories(project).for_inputs() == [str(tmp_path / "disk")]


@pytest.mark.parametrize("name", ["../results/../../a.csv", "/a.txt", "a.py", "\x1b[2J.txt"])
def test_output_with_a_forbidden_name_is_refused(landing, name):
    with pytest.raises(RejectedResult):
        landing.receive(name, kind=WRITTEN)


def test_users_file_is_kept_before_an_append(tmp_path, landing):
    (tmp_path / "job/7").write_text("mine")
    landing.receive("7", b"!", APPENDED, is_new=True)
    [copy] = (tmp_path / "job/.pyboinc/replaced").iterdir()
    assert copy.read_text() == "mine"
    assert landing.warnings[0].startswith("call() has appended to your file 7")


def test_file_that_the_pattern_of_an_earlier_trial_covers_arrives(tmp_path, landing):
    assert landing.receive("../results/a.csv", kind=WRITTEN) == {}
    assert (tmp_path / "results/a.csv").read_bytes() == b"from a host"


def reports_in(reports):
    directory = SimpleNamespace(run_record=SimpleNamespace(max_output=64_000_000))
    return unpack_output(directory, None, ([None], {}, {}, reports)).reports


def encoded(**fields):
    return json.dumps(fields).encode()


LARGEST = encoded(records=[{"msg": "x" * (MAX_REPORT_BYTES - 100)}])


@pytest.mark.parametrize(
    ("reports", "reason"),
    [
        pytest.param(dict.fromkeys(range(125), LARGEST), "max_output", id="gigabyte of records"),
        pytest.param({0: LARGEST + b" " * 100}, "more than 8,000,000 bytes", id="one too large"),
        pytest.param({0: b"[" * 100_000}, "malformed", id="deep nesting"),
        pytest.param({0: encoded(stdout=1)}, "malformed", id="no text"),
        pytest.param({0: encoded(records=["x"])}, "malformed", id="no record"),
        pytest.param({0: encoded(other="x")}, "malformed", id="unknown field"),
        pytest.param({0: "{}"}, "malformed", id="no bytes"),
    ],
)
def test_output_with_excessive_or_malformed_messages_is_refused(reports, reason):
    with pytest.raises(RejectedResult, match=reason):
        reports_in(reports)


ESCAPES = "\x1b]0;title\x07\x1b[2J\x9b1m\x08\u202e"


def test_terminal_escapes_reach_neither_the_terminal_nor_the_log(capsys, caplog):
    record = dict.fromkeys(["msg", "name", "funcName", "exc_text"], ESCAPES)
    record |= {HANDLING_LOGGER: "", "levelno": logging.ERROR}
    show_messages(CallReport(ESCAPES, ESCAPES, [record]), "/job")
    for text in (*capsys.readouterr(), caplog.text):
        assert "title" in text
        assert text.replace("\n", "").isprintable()


@pytest.mark.parametrize(
    "attributes",
    [
        {"args": ["x"], "msg": "%s %d"},
        {"getMessage": "x"},
        {"created": 1e300, "msecs": float("nan")},
        {"exc_info": "x", "lineno": "x"},
        {"__class__": "x", "extra": [[]]},
        {"a": [], "b": ["dict", 1], "c": ["set", ["list"]], "d": ["eval", "1"], "e": {}},
        {"msg": ["list"], "name": ["dict"], "pyboinc_filters": 1},
    ],
)
def test_no_attribute_of_a_record_makes_a_handler_fail(caplog, attributes):
    record = {HANDLING_LOGGER: "", "levelno": logging.ERROR, **attributes}
    show_messages(CallReport(records=[record]), "/job")
    [received] = caplog.records
    assert logging.Formatter("%(asctime)s %(lineno)d %(message)s").format(received)


def test_host_cannot_create_loggers():
    show_messages(CallReport(records=[{HANDLING_LOGGER: "made.up"}]), "/job")
    assert "made.up" not in logging.root.manager.loggerDict
