"""Tests the parser of scheduler requests and the writer of replies on generated data.

The quick tests are in ``test_scheduler_request.py``.
"""

from __future__ import annotations

import re

from hypothesis import given
from hypothesis import strategies as st
from source import DATA

from pyboinc.errors import RejectedRequest
from pyboinc.jobs.project import AbortRequest
from pyboinc.server.scheduler.protocol.scheduler_reply import (
    SchedulerReply,
    write_reply,
)
from pyboinc.server.scheduler.protocol.scheduler_request import parse_request

EXCHANGES = DATA / "exchanges"


# ---------------------------------------------------------------- malformed and hostile requests


@given(st.binary(max_size=300), st.data())
def test_any_input_is_parsed_or_rejected(noise: bytes, data: st.DataObject) -> None:
    body = (EXCHANGES / "reports_failures.xml").read_bytes()
    position = data.draw(st.integers(0, len(body)))
    try:
        request = parse_request(body[:position] + noise + body[position + len(noise) :])
    except RejectedRequest:
        return
    assert 0 <= request.hostid < 2**53 or request.hostid < 0
    assert all(-(2**31) <= task.exit_status < 2**31 for task in request.finished_tasks)


# ---------------------------------------------------------------- replies


NAMES = st.text("abz019_", min_size=1, max_size=20)


@given(st.lists(NAMES), st.lists(NAMES), st.text(max_size=40), st.integers(0, 10**6))
def test_reply_round_trips(acks: list[str], aborts: list[str], text: str, hostid: int) -> None:
    reply = SchedulerReply("http://127.0.0.1:1/p/", "P", hostid)
    reply.received_results, reply.aborts = acks, dict.fromkeys(aborts, AbortRequest.NOW)
    reply.messages = [("low", text)]
    written = write_reply(reply).decode()

    assert [name.strip() for name in _names_in(written, "result_ack")] == acks
    assert [name.strip() for name in _names_in(written, "result_abort")] == list(reply.aborts)
    assert ("<hostid>" in written) == bool(hostid)
    assert written.count("</scheduler_reply>") == 1 and written.count("<message ") == 1


def _names_in(text: str, name: str) -> list[str]:
    blocks = re.findall(f"<{name}>(.*?)</{name}>", text, re.DOTALL)
    return [re.sub("</?name>", "", block) for block in blocks]
