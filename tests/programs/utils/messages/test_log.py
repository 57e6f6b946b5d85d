"""Tests the messages on stderr, and the log file in the job directory."""

from __future__ import annotations

import io
import logging
import os
import re
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from runs.masters import Workdir

from pyboinc.master.exits import Interrupts
from pyboinc.utils.messages import log as log_module
from pyboinc.utils.messages.log import log, say, start_log

LOG_LINE = re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3} (master|project)\[\d+\] [A-Z]+ .+")


@pytest.fixture(autouse=True)
def _restore_logger() -> Iterator[None]:
    before = log.handlers[:], log.level
    yield
    log.handlers[:], log.level = before


def test_log_summarizes_run_and_lists_jobs_only_on_request(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job", calls=9)
    workdir.check(workdir.run("--failure-rate=0.2", "--seed=2"))  # draws several kinds of fault
    lines = (workdir / ".pyboinc/log").read_text().splitlines()
    assert all(map(LOG_LINE.fullmatch, lines))
    assert {line.split()[2].partition("[")[0] for line in lines} == {"master", "project"}
    # No line names an instance, such as 1_3_0, except the copies of messages to the user ("says").
    assert not [line for line in lines if re.search(r"\d_\d+_\d", line) and "says" not in line]

    # --verbose logs each instance.  Their names begin with 2, because --fresh starts batch 2.
    run = workdir.run("--fresh", "--verbose", "--quiet")
    for job in range(9):
        assert re.search(rf"project\[\d+\] DEBUG 2_{job}_0 ended after .* status 0", run.stderr)
    assert (workdir / ".pyboinc/log").read_text().endswith(run.stderr.splitlines()[-1] + "\n")


def test_log_is_rotated_at_size_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_module, "MAX_LOG_BYTES", 1000)
    start_log(tmp_path, "test", verbose=False)
    for number in range(100):
        log.info("line %d", number)
    text = (tmp_path / "log.1").read_text() + (tmp_path / "log").read_text()
    assert 1000 < len(text) < 2200
    numbers = [int(line.split()[-1]) for line in text.splitlines()]
    assert numbers == [*range(100)][-len(numbers) :]


def test_unwritable_log_is_ignored(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    start_log(tmp_path / "gone", "test", verbose=False)
    log.error("nobody hears it")
    (tmp_path / "log").mkdir()
    start_log(tmp_path, "test", verbose=False)
    log.error("nobody hears it")
    assert [path.name for path in tmp_path.iterdir()] == ["log"]
    assert capfd.readouterr() == ("", "")


def test_log_is_isolated_from_program_logging(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    start_log(tmp_path, "test", verbose=False)
    with caplog.at_level(logging.DEBUG):
        log.info("ours")
        logging.getLogger("pyboinc").info("theirs")
    assert caplog.messages == ["theirs"]
    assert "theirs" not in (tmp_path / "log").read_text()


class InterruptedWhileWriting(io.RawIOBase):
    """A stream that raises SIGINT, as Ctrl-C would, in the middle of its first write."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self.written = 0

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self.descriptor

    def write(self, data: bytes) -> int:  # type: ignore[override]  # it only gets bytes
        self.written += 1
        if self.written == 1:
            signal.raise_signal(signal.SIGINT)
        return os.write(self.descriptor, data)


def test_interrupt_during_stderr_write_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    reader, writer = os.pipe()
    buffer = io.BufferedWriter(InterruptedWhileWriting(writer))
    monkeypatch.setattr(sys, "stderr", io.TextIOWrapper(buffer, line_buffering=True))
    with Interrupts() as interrupts:
        say("a line of the display")
    printed = os.read(reader, 1000).decode()
    os.close(reader)
    os.close(writer)
    assert interrupts.is_stop_requested
    assert printed.count("press ^C again") == 1
    assert printed.endswith("a line of the display\n")


def test_message_with_a_line_break_cannot_forge_an_entry(tmp_path: Path) -> None:
    start_log(tmp_path, "master", verbose=False)
    log.info("tag %s", "x\n2026-01-01 00:00:00.000 master[1] INFO forged\rforged")
    lines = (tmp_path / "log").read_text().splitlines()
    assert [bool(LOG_LINE.fullmatch(line)) for line in lines] == [True, False]
