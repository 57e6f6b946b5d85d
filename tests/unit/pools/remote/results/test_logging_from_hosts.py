"""Tests that a call's log records are treated as if it had logged them on this computer."""

from __future__ import annotations

import io
import logging
import sys
from pathlib import PurePosixPath

import numpy as np
import pytest

from pyboinc.pools.remote.results.messages import show_messages
from pyboinc.slave.calls.results.call_report import CallReport
from pyboinc.slave.calls.results.log_records import RecordCollector, describe_loggers


def new_loggers(patch: pytest.MonkeyPatch) -> logging.Logger:
    """Give this process the loggers of a new one; return the logger "fit"."""
    root = logging.RootLogger(logging.WARNING)
    patch.setattr(logging, "root", root)
    patch.setattr(logging, "lastResort", logging.lastResort)
    patch.setattr(logging.Logger, "manager", logging.Manager(root))
    return logging.getLogger("fit")


def written(call, main=id, at_import=id, layout="%(message)s", style="%") -> str:
    """Return the log of a script whose three parts each get the logger; *call* runs on a host."""
    stream = io.StringIO()
    with pytest.MonkeyPatch.context() as here:
        log = new_loggers(here)
        at_import(log)
        if layout:
            logging.basicConfig(stream=stream, level=logging.INFO, format=layout, style=style)
        main(log)
        loggers = describe_loggers()
        with pytest.MonkeyPatch.context() as host:
            log = new_loggers(host)
            at_import(log)
            collector = RecordCollector(loggers, str)
            call(log)
        data = CallReport(records=collector.take()[0]).encode()
        show_messages(CallReport.decode(data or b"{}"), "/job")
    return stream.getvalue()


def warn_twice(log):
    log.warning("password=%d", 1)
    log.warning("fitted")


def hide_passwords(log):
    log.addFilter(lambda record: "password" not in record.getMessage())


def add_tag(log):
    log.addFilter(lambda record: setattr(record, "msg", f"[A] {record.msg}") or True)


@pytest.mark.parametrize(
    ("at_import", "main", "expected"),
    [
        (id, hide_passwords, "fitted\n"),
        (add_tag, hide_passwords, "[A] fitted\n"),
        (hide_passwords, add_tag, "[A] fitted\n"),
        (add_tag, add_tag, "[A] [A] password=1\n[A] [A] fitted\n"),
        (id, lambda log: log.addFilter(logging.Filter("other")), ""),
        (id, lambda log: setattr(log, "disabled", True), ""),
        (id, lambda log: hide_passwords(log.parent), "password=1\nfitted\n"),
    ],
)
def test_each_filter_of_the_records_logger_applies_once(at_import, main, expected):
    assert written(warn_twice, main, at_import) == expected


def test_record_is_filtered_once_for_the_handlers_of_all_loggers(capsys):
    seen = []

    def main(log):
        log.addHandler(logging.StreamHandler())
        log.addFilter(lambda record: seen.append(record.msg) or True)

    assert written(warn_twice, main) == capsys.readouterr().err == "password=1\nfitted\n"
    assert seen == ["password=1", "fitted"]


def test_filter_applies_in_a_program_without_handlers(capsys):
    written(warn_twice, hide_passwords, layout="")
    assert capsys.readouterr().err == "fitted\n"


NESTED = {"loss": [0.5, None], 3: (True, {"a"}), (1, 2): frozenset()}
CYCLE: list[object] = []
CYCLE.append(CYCLE)


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (NESTED, NESTED),
        ([np.float64(0.75), np.float32(0.1), np.int8(3), np.True_], [0.75, 0.1, 3, True]),
        ({"file": PurePosixPath("a/b")}, {"file": "a/b"}),
        ({"\x07": ["\x07"]}, {"\\x07": ["\\x07"]}),
        (np.arange(2), "[0 1]"),
        (CYCLE, "[[...]]"),
        pytest.param([0] * 5000, str([0] * 5000), id="long list"),
    ],
)
def test_plain_data_stays_data(value, expected):
    text = written(lambda log: log.info("", extra={"value": value}), layout="%(value)r")
    assert text == f"{expected!r}\n"


@pytest.mark.parametrize("fail", [lambda: 1 / 0, sys.exit])
@pytest.mark.parametrize("owner", [lambda log: log, lambda log: log.parent.handlers[0]])
def test_filter_that_raises_loses_only_its_record(capsys, owner, fail):
    def main(log):
        owner(log).addFilter(lambda record: "password" not in record.msg or fail())

    assert written(warn_twice, main) == "fitted\n"
    said = capsys.readouterr().err
    assert "a record of the logger 'fit'" in said
    assert "password" not in said


TIMED = "%(asctime)s [%(levelname)-8s] %(lineno)3d %(message)s"


@pytest.mark.parametrize(
    ("layout", "style", "line", "is_marked"),
    [
        (logging.BASIC_FORMAT, "%", "ERROR:root:disk full", True),
        (logging.BASIC_FORMAT, "%", "ValueError: a:b", False),
        (TIMED, "%", "2001-02-03 04:05:06,007 [ERROR   ]   7 disk full", True),
        (TIMED, "%", "2001-02-03 04:05:06    0.5", False),
        ("{name} {message}", "{", "root disk full", True),
        ("{name} {message}", "{", "mean 0.5", False),
        ("{threadName} {message}", "{", "MainThread done", True),
        ("{threadName} {message}", "{", "mean 0.5", False),
        ("${levelname}: $message", "$", "INFO: done", True),
        ("%(message)s", "%", "ERROR:root:disk full", False),
    ],
)
def test_further_line_is_marked_only_if_it_imitates_a_record(layout, style, line, is_marked):
    text = written(lambda log: log.info("first\n%s", line), layout=layout, style=style)
    assert text.splitlines()[1:] == [f"| {line}" if is_marked else line]


def test_name_cannot_begin_a_line():
    text = written(lambda log: log.getChild("a\nb").info(""), layout="%(name)s")
    assert text == "fit.a\\nb\n"


def test_host_leaves_it_to_a_package_to_create_a_logger_of_its_own_class(monkeypatch):
    logger = type("Logger", (logging.Logger,), {"__module__": "stars.log"})("stars", logging.INFO)
    with monkeypatch.context() as program:
        program.setitem(logging.root.manager.loggerDict, "stars", logger)
        description = describe_loggers()["stars"]
    RecordCollector({"stars": description}, str)
    assert "stars" not in logging.root.manager.loggerDict
