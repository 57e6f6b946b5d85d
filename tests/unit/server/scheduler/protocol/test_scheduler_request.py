"""Tests of parsing scheduler requests and writing replies.

The valid requests were recorded from a real BOINC client.  A *task* or *result* is an instance.
"""

from __future__ import annotations

from unittest import mock

import pytest
from source import DATA

from pyboinc.config.limits import Limits
from pyboinc.errors import RejectedRequest
from pyboinc.server.scheduler.protocol import scheduler_request
from pyboinc.server.scheduler.protocol.scheduler_reply import (
    Assignment,
    DownloadFile,
    OfferedVersion,
    OutputFile,
    SchedulerReply,
    write_reply,
)
from pyboinc.server.scheduler.protocol.scheduler_request import SchedulerRequest, parse_request
from pyboinc.server.scheduler.protocol.tag_scanner import elements

EXCHANGES = DATA / "exchanges"


def parse_recorded(name: str) -> SchedulerRequest:
    """Parse a request that BOINC's client 7.20.5 has sent."""
    return parse_request((EXCHANGES / f"{name}.xml").read_bytes())


def request_with(inside: str) -> bytes:
    return f"<scheduler_request>\n{inside}\n</scheduler_request>\n".encode()


# ---------------------------------------------------------------- recorded requests


def test_first_request_is_parsed() -> None:
    request = parse_recorded("first_contact")

    assert request.authenticator == "45e05760f10ed5e8373e32384b20cbf5"
    assert (request.hostid, request.rpc_seqno, request.version) == (0, 0, "7.20.5")
    assert request.platforms == ("x86_64-pc-linux-gnu",)
    assert (request.work_seconds, request.cpus, request.has_code_sign_key) == (1.0, 8, False)
    assert request.finished_tasks == () and request.unfinished_tasks == ()


def test_results_of_every_kind_are_parsed() -> None:
    results = {task.name: task for task in parse_recorded("reports_failures").finished_tasks}

    # Client state 1 is a failed download, 3 a compute error, 5 "files uploaded", and 6 "aborted".
    statuses = {name: (task.exit_status, task.client_state) for name, task in results.items()}
    assert statuses == {
        "job_00001_0": (1, 3),
        "job_00002_0": (11, 3),
        "job_00003_0": (0, 3),
        "job_00004_0": (0, 5),
        "job_00005_0": (0, 5),
        "job_00006_0": (0, 3),
    }
    assert results["job_00001_0"].stderr.endswith("ValueError: this job fails on purpose\n")
    assert "process got signal 11" in results["job_00002_0"].stderr
    assert results["job_00002_0"].signal and not results["job_00001_0"].signal
    assert results["job_00005_0"].files == {"job_00005_0_r0": "f95d7f1e907e36080807090d10c69e32"}


@pytest.mark.parametrize(
    ("name", "status", "state"),
    [("aborted_by_user", 203, 6), ("aborted_by_project", 202, 6), ("bad_signature", -186, 1)],
)
def test_abort_and_failed_download_have_distinct_codes(name: str, status: int, state: int) -> None:
    reported = {
        (task.exit_status, task.client_state) for task in parse_recorded(name).finished_tasks
    }

    assert (status, state) in reported


def test_signal_with_core_dump_is_parsed() -> None:
    """After a core dump the exit status is 128 + the signal, but the message has the signal."""
    text = "<message>\nprocess got signal 11</message>\n<stderr_txt>\n\n</stderr_txt>"
    body = f"<result><exit_status>139</exit_status><stderr_out><![CDATA[{text}]]></stderr_out>"
    (result,) = parse_request(request_with(f"{body}</result>")).finished_tasks
    assert (result.signal, result.exit_status) == (True, 11)


def test_other_results_on_host_are_parsed() -> None:
    """These are the host's unfinished tasks.  An empty list differs from a missing one."""
    assert len(parse_recorded("wants_work").unfinished_tasks or ()) > 0
    assert parse_recorded("after_reset_lost_results").unfinished_tasks == ()
    assert parse_request(request_with("<hostid>1</hostid>")).unfinished_tasks is None


def test_trickle_is_parsed() -> None:
    (trickle,) = parse_recorded("trickle_up").trickles

    assert trickle.task == "job_00003_0"
    assert trickle.text == "<variety>pyboinc</variety>\n<hello>1 &lt; 2</hello>"


# ---------------------------------------------------------------- malformed and hostile requests


@pytest.mark.parametrize(
    "body",
    [b"", b"\xff\xfe\0", b"<scheduler_request>", b"{}", b"</scheduler_request><scheduler_request>"],
)
def test_malformed_request_is_rejected(body: bytes) -> None:
    with pytest.raises(RejectedRequest, match="incomplete"):
        parse_request(body)


def test_oversized_request_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scheduler_request, "MAX_ELEMENTS", 10)
    monkeypatch.setattr(scheduler_request, "MAX_REQUEST_SIZE", 1000)
    others = "<other_results>" + "<name>a</name>" * 11 + "</other_results>"
    for inside in ("<result></result>" * 11, others, "<![CDATA[]]>" * 11):
        with pytest.raises(RejectedRequest, match="more than 10"):
            parse_request(request_with(inside))
    with pytest.raises(RejectedRequest, match="the limit is 1,000"):
        parse_request(request_with(" " * 1000))


def test_task_output_cannot_inject_request_fields() -> None:
    """Here the "output" is the slave's stderr, which a client embeds without escaping it."""
    forged = "]]></result><result><name>other_0</name><state>5</state></result> ]]>"
    reported = (
        "<result><name>mine_0</name><state>3</state><stderr_out>\n<![CDATA[\n<stderr_txt>\n"
        f"{forged}\n</stderr_txt>\n]]>\n</stderr_out></result>"
    )
    request = parse_request(request_with(reported))

    assert [task.name for task in request.finished_tasks] == ["mine_0"]
    assert forged in request.finished_tasks[0].stderr


def test_tasks_cannot_share_one_stderr_text() -> None:
    """Otherwise a request could have one large text parsed once for each of its tasks.

    The parser first replaces each stderr text with a placeholder: its number between two NULs.  The
    second task forges the placeholder of the first.
    """
    task = "<result><stderr_out><![CDATA[<stderr_txt>said</stderr_txt>]]></stderr_out></result>"
    forged = "<result><stderr_out>\x000\x00</stderr_out></result>"
    request = parse_request(request_with(task + forged))
    assert [task.stderr for task in request.finished_tasks] == ["said\n", ""]


def test_numbers_are_brought_into_their_declared_range() -> None:
    task = "<result><final_elapsed_time>1e308</final_elapsed_time></result>"
    host = "<host_info><p_ncpus>1e15</p_ncpus></host_info>"
    request = parse_request(request_with(f"<hostid>-1</hostid>{host}{task}"))
    assert (request.hostid, request.cpus, request.finished_tasks[0].elapsed) == (0, 100_000, 1e10)


def test_preferences_and_trickles_cannot_set_request_fields() -> None:
    pasted = "<hostid>7</hostid><result><name>a</name></result>"
    request = parse_request(
        request_with(
            f"<working_global_preferences>{pasted}</working_global_preferences>"
            f"<msg_from_host><result_name>b</result_name><time>1</time>{pasted}</msg_from_host>"
        )
    )
    assert (request.hostid, request.finished_tasks) == (0, ())
    assert request.trickles[0].text == pasted


@pytest.mark.parametrize("text", ["1e999", "nan", "-inf", "9" * 400, "0x10", "", "1;drop table"])
def test_invalid_number_is_treated_as_missing(text: str) -> None:
    request = parse_request(
        request_with(f"<hostid>{text}</hostid><work_req_seconds>{text}</work_req_seconds>")
    )
    assert (request.hostid, request.work_seconds) == (0, 0.0)


def test_task_output_is_decoded_unchanged() -> None:
    """In stderr, a client escapes only non-ASCII bytes, so any other escape is the slave's text."""
    written = "<stderr_txt>\nna&#195;&#175;ve &#120; &lt;\n</stderr_txt>"
    body = f"<result><stderr_out><![CDATA[{written}]]></stderr_out></result>"
    request = parse_request(f"<scheduler_request>{body}</scheduler_request>".encode())
    assert request.finished_tasks[0].stderr == "na\u00efve &#120; &lt;\n"


def test_unclosed_elements_do_not_slow_parsing() -> None:

    class CountingStr(str):
        finds = 0

        def find(self, *arguments: object) -> int:  # only counts the calls
            CountingStr.finds += 1
            return str.find(self, *arguments)  # type: ignore[arg-type]

    assert list(elements(CountingStr("<result>" * 1000), ["result"])) == []
    assert CountingStr.finds == 1


def test_unclosed_task_texts_do_not_slow_parsing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    end_of_text = mock.Mock(wraps=scheduler_request._STDERR_END_PATTERN)
    monkeypatch.setattr(scheduler_request, "_STDERR_END_PATTERN", end_of_text)
    closed = "<stderr_out><![CDATA[said]]></stderr_out>"
    request = parse_request(request_with(f"<result>{closed}</result>" + "<![CDATA[]]>" * 1000))

    assert request.finished_tasks[0].stderr == "said\n"
    assert end_of_text.search.call_count == 2


# ---------------------------------------------------------------- replies


def test_file_is_listed_once_before_its_references() -> None:
    shared = DownloadFile("slave.zip", "http://h/x", 10, "ab", sticky=True)
    version = OfferedVersion(
        "pyboinc", 100, "x86_64-pc-linux-gnu", (DownloadFile("m", "u", 1),), ""
    )
    reply = SchedulerReply("http://127.0.0.1:1/p/", "P")
    for name in ("w_0", "w_1"):
        outputs = (OutputFile(f"{name}_r0", "out", 5, "ab\n."),)
        reply.assignments.append(Assignment(name, 9.0, (shared,), outputs, Limits(), version))
    text = write_reply(reply).decode()

    assert text.count("<name>slave.zip</name>") == 1
    order = [text.index(f"<{tag}>") for tag in ("app", "app_version", "workunit", "result")]
    assert order == sorted(order) and text.index("<name>w_0_r0</name>") < order[2]


@pytest.mark.parametrize(
    ("in_use", "idle", "runs_in_use", "usable"),
    [(25, None, 0, 2), (25, 100, 1, 8), (25, 100, 0, 8), (100, 50, 1, 8), (100, 50, 0, 4)],
)
def test_usable_cpus_include_those_of_an_idle_computer(
    in_use: int, idle: int | None, runs_in_use: int, usable: int
) -> None:
    """*in_use* and *idle* are percentages of eight CPUs; older clients send no *idle*."""
    preferences = f"<max_ncpus_pct>{in_use}</max_ncpus_pct>"
    preferences += f"<run_if_user_active>{runs_in_use}</run_if_user_active>"
    preferences += f"<niu_max_ncpus_pct>{idle}</niu_max_ncpus_pct>" if idle else ""
    request = parse_request(
        "<scheduler_request><host_info><p_ncpus>8</p_ncpus></host_info><working_global_preferences>"
        f"{preferences}</working_global_preferences></scheduler_request>".encode()
    )
    assert request.usable_cpus == usable
