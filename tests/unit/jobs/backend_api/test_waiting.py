"""Tests the reasons of a wait as programs and earlier releases see them."""

from pyboinc.backends import WaitReason
from pyboinc.jobs.backend_api import waiting


def test_reason_with_a_detail_unpacks_into_three_values():
    data = [{"cause": "project", "jobs": 2, "text": "2 jobs wait", "detail": "daemons"}]
    (reason,) = waiting.from_data(data)
    cause, jobs, text = reason
    assert WaitReason(cause, jobs, text) == ("project", 2, "2 jobs wait")
    assert waiting.to_data([reason]) == data
