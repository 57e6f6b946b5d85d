"""Tests which environment variables a host gets on request."""

from __future__ import annotations

import pytest

from pyboinc.pools.remote import variable_requests
from pyboinc.pools.remote.packing.requirements import Requirements
from pyboinc.pools.remote.variable_requests import grant_variables, has_variables, with_variables
from pyboinc.shipping.analysis.send_policy import SendRules


@pytest.mark.parametrize("is_private", [True, False], ids=["private", "public"])
@pytest.mark.parametrize(
    ("name", "value", "is_sent_if_private"),
    [
        ("USER", "ann", True),
        ("PWD", "/study", True),
        ("TOKENIZERS_PARALLELISM", "false", True),
        ("HF_TOKEN", "words", False),
        ("PGPASSWORD", "x", False),
        ("SERVICE_KEY_2", "words", False),
        ("DATABASE_URL", "postgres://ann:" + "dummy4711words@db/study", False),
        ("BW_SESSION", "words", False),
        ("DB_CREDS", "ann:words", False),
        ("SERVICE", "x7Kq2mVb9TzL4wRn8YcD3hJf", False),
        ("DATA", "/scratch/ann/run_2027/data1", True),
        ("PYBOINC_LAB", "1", False),
        ("NOT_SET_HERE", None, False),
        ("sys.argv", "--fast", True),
        ("sys.argv", "--bandpass=r", True),
        ("sys.argv", "--api-key=words", False),
    ],
)
def test_only_a_private_host_gets_a_variable_and_never_a_secret_one(
    monkeypatch, name, value, is_sent_if_private, is_private
):
    monkeypatch.setattr(variable_requests, "program_arguments", lambda: [value])
    if value and name != "sys.argv":
        monkeypatch.setenv(name, value)
    rules = SendRules.of(is_private)
    granted = grant_variables([name], Requirements(), rules).variables
    assert granted == ({name} if is_private and is_sent_if_private else set())

    with_it = with_variables(Requirements(), granted)
    assert has_variables(with_it, granted)
    assert not grant_variables([name], with_it, rules).variables  # or a call is resent forever
