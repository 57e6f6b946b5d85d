"""Tests how a host collects the log records of a call."""

from __future__ import annotations

import logging

import pytest

from pyboinc.slave.calls.results.log_records import RecordCollector, describe_loggers


def test_record_with_a_bad_format_is_reported_on_stderr(capsys):
    name = f"{__name__}.call"
    collector = RecordCollector({name: (logging.INFO, False, logging.INFO)}, str)
    logger = logging.getLogger(name)
    try:
        logger.info("%d", "no number")
    finally:
        logger.handlers.clear()
        logger.setLevel(logging.NOTSET)
        logger.propagate = True
    assert collector.take() == ([], 0)
    assert "--- Logging error ---" in capsys.readouterr().err


class HidesPasswords(logging.Formatter):
    pass


@pytest.mark.parametrize(
    ("change", "is_shown"),
    [
        (lambda logger, handler: handler.setFormatter(logging.Formatter("%(message)s")), True),
        (lambda logger, handler: logger.getChild("other").addFilter(bool), True),
        (lambda logger, handler: logger.getChild("call").addFilter(bool), False),
        (lambda logger, handler: handler.addFilter(bool), False),
        (lambda logger, handler: handler.setFormatter(HidesPasswords()), False),
    ],
)
def test_record_is_shown_at_once_unless_the_program_may_redact_it(monkeypatch, change, is_shown):
    root = logging.RootLogger(logging.WARNING)
    root.manager = logging.Manager(root)
    monkeypatch.setattr(logging, "root", root)
    monkeypatch.setattr(logging.Logger, "manager", root.manager)
    logger = logging.getLogger("survey")
    logger.addHandler(logging.StreamHandler())
    change(logger, logger.handlers[0])
    shown = []
    collector = RecordCollector(describe_loggers(), str, shown.append)
    logging.getLogger("survey.call").warning("password=hunter2")
    assert (len(collector.take()[0]), bool(shown)) == (1, is_shown)
