"""Which errors of instances a run with ``--ssh`` shows, and how commands read its batch."""

from __future__ import annotations

from contextlib import closing
from unittest.mock import Mock

import pytest

from pyboinc import config
from pyboinc.errors import BackendError
from pyboinc.jobs.backend_api import NOTE, Counts, Failure, failure_to_bytes
from pyboinc.jobs.backend_api.hosts import LACKING_PATH_ADVICE
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.lab.backend.api_client import Message
from pyboinc.lab.private.backend import SshBackend
from pyboinc.lab.server.members.master_api import _NO_COMPUTERS_NOTE
from pyboinc.utils.messages.log import log

CRASH = "1_0_0: ModuleNotFoundError: No module named 'model'"


@pytest.fixture
def backend(tmp_path):
    with closing(JobDirectory(tmp_path)) as directory:
        directory.lock()
        yield SshBackend(directory, config.load(tmp_path))


def receive(backend, errors=(), failure=None):
    data = failure_to_bytes(failure) if failure else b""
    outcomes = [["1_0.error", len(data)]] if failure else []
    fields = {**Counts().to_message(), "errors": list(errors), "outcomes": outcomes}
    backend._receive(Message(fields, data))


@pytest.mark.parametrize(("mask", "shown"), [(16, []), (0, [CRASH])], ids=["cancelled", "failed"])
def test_error_is_shown_only_once_a_job_has_failed(backend, mask, shown):
    receive(backend, [CRASH])
    assert backend.first_errors == []
    receive(backend, failure=Failure(0, "1_0", "", mask))
    assert backend.first_errors == shown


def test_notes_and_lacking_paths_are_shown_at_once(backend):
    lack = f"node1 lacks /data; {LACKING_PATH_ADVICE}"
    receive(backend, [f"{NOTE}: the lab's computers get no numpy", f"1_0_0: {lack}"])
    assert backend.first_errors == [f"{NOTE}: your computers get no numpy", f"{NOTE}: {lack}"]


def test_command_that_only_reads_starts_no_server(tmp_path):
    backend = SshBackend(JobDirectory(tmp_path, read_only=True), config.load(tmp_path))
    with pytest.raises(BackendError, match="has ended"):
        backend.platforms()
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("note", "logged"),
    [
        (_NO_COMPUTERS_NOTE, "no host is working yet, so jobs wait"),
        ("the lab no longer has this batch", "this run's server no longer has this batch"),
    ],
)
def test_log_does_not_speak_of_a_lab(backend, monkeypatch, note, logged):
    monkeypatch.setattr(log, "info", Mock())
    backend._show_note(note)
    log.info.assert_called_once_with("%s", logged)
