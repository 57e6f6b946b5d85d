"""Tests how a failed instance's row becomes a report, using texts recorded on a real server.

BOINC's client wraps a slave's stderr in XML, and adds a message of its own.  In the table
``result``, the ``outcome`` is 1 for success, 3 for a client error, and 6 for an output that the
validator rejected.

The first fields of a ``ResultRow`` are the job's ID, the instance's name, its server state (5 means
that it is over), its outcome, its validate state, its exit status and its stderr.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from boinc_project import mariadb
from boinc_project.place import StandIn
from servers.contract import BoincHarness

from pyboinc.backends.boinc.queries.results import ResultRow, describe_error_mask, make_attempt
from pyboinc.errors import ConfigurationError
from pyboinc.slave.memory_use import limit_line, peak_line

REPORT_OF_EXCEPTION = """
<core_client_version>7.20.5</core_client_version>
<![CDATA[
<message>
process exited with code 1 (0x1, -255)</message>
<stderr_txt>
ValueError: this one <can> & must not be done: &#195;&#169; &#226;&#130;&#172; ]]> </stderr_txt>

</stderr_txt>
]]>
"""

REPORT_WITHOUT_OUTPUT = """
<core_client_version>7.20.5</core_client_version>
<![CDATA[
<stderr_txt>
</stderr_txt>
<message>
upload failure: <file_xfer_error>
  <file_name>pyb_1_1_1_r2021410258_0</file_name>
  <error_code>-161 (not found)</error_code>
</file_xfer_error>
</message>
]]>
"""


def slave_stderr(text: str) -> str:
    """Return the stderr that the user sees for a failed instance whose client reported *text*."""
    row = ResultRow(1, "pyb_1_1_0", 5, 3, 2, 1, text, 1, 0, 0, 0.0, None, None, 0)
    return make_attempt(row).stderr


def test_slave_stderr_is_shown_verbatim() -> None:
    """A client does not escape ``<``, ``&`` or ``]]>``, but writes bytes above 127 as numbers."""
    assert slave_stderr(REPORT_OF_EXCEPTION).strip() == (
        "ValueError: this one <can> & must not be done: é € ]]> </stderr_txt>"
    )


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", ""),
        ("plain words", "plain words"),
        (
            (
                "<core_client_version>7</core_client_version>\n<![CDATA[\n<message>\nexit code 1"
                "</message>\n<stderr_txt>\nTraceback\nOops\n</stderr_txt>\n]]>\n"
            ),
            "Traceback\nOops\n",
        ),
        (
            (
                "<core_client_version>7</core_client_version>\n<![CDATA[\n<message>\n"
                "file size too big</message>\n<stderr_txt>\n</stderr_txt>\n]]>\n"
            ),
            "file size too big",
        ),
        ("<core_client_version>7</core_client_version>\n<![CDATA[\n]]>", ""),
    ],
)
def test_client_tags_are_stripped_from_stderr(text: str, expected: str) -> None:
    assert slave_stderr(text) == expected


def test_invalid_character_references_stay_readable() -> None:
    text = slave_stderr("<stderr_txt>\na&#255;b &#65; &#1234; &amp;\n</stderr_txt>")
    assert text.strip() == "a\N{REPLACEMENT CHARACTER}b &#65; &#1234; &amp;"


def test_silent_slave_failure_shows_client_message() -> None:
    assert slave_stderr(REPORT_WITHOUT_OUTPUT).startswith("upload failure: <file_xfer_error>")
    assert "-161 (not found)" in slave_stderr(REPORT_WITHOUT_OUTPUT)


@pytest.mark.parametrize("outcome", [1, 3, 6])
def test_slave_failure_is_detected_without_client_error(outcome: int) -> None:
    """A failed slave tells its client that it succeeded, and writes its exit status to stderr.

    The row's outcome is then 1 until the validator finds no output, and 6 afterwards.  It is 3 if
    the project makes the output mandatory, because the client then fails to upload it.
    """
    text = (
        REPORT_WITHOUT_OUTPUT if outcome == 3 else REPORT_WITHOUT_OUTPUT.partition("<message>")[0]
    )
    text = text.replace("</stderr", "OSError: no luck\n\npyboinc: exit status 3\n\n</stderr")
    row = (7, "pyb_1_0_0", 5, outcome, 0, 0, text, 3, 0, 0, 1.5, "a.example.org", "Linux", 0)
    attempt = make_attempt(ResultRow(*row))
    assert (attempt.outcome, attempt.exit_status) == ("client error", 3)
    assert attempt.stderr == "OSError: no luck\n"


def test_oversized_upload_error_includes_advice() -> None:
    too_large = REPORT_WITHOUT_OUTPUT.replace("-161 (not found)", "-131 (file size too big)")
    text = slave_stderr(too_large.replace("<stderr_txt>", "<stderr_txt>done"))
    assert text.startswith("done\nthe output is larger than the project allows")


def test_each_error_mask_bit_is_described() -> None:
    """The most common mask is 10: the job has reached both its error and its instance limit."""
    assert describe_error_mask(10) == "too many errors, too many total results"


def test_signal_mentioned_in_stderr_is_not_taken_for_crash() -> None:
    """The slave may print such a line about a subprocess.  Only the client's message counts."""
    text = REPORT_OF_EXCEPTION.replace("ValueError", "a tool: process got signal 9")
    row = ResultRow(7, "pyb_1_0_0", 5, 3, 0, 1, text, 3, 0, 0, 1.5, "a.example.org", "Linux", 0)
    attempt = make_attempt(row)
    assert (attempt.signal, attempt.exit_status) == (False, 1)
    killed = text.replace("process exited with code 1 (0x1, -255)", "process got signal 11")
    attempt = make_attempt(row._replace(stderr=killed))
    assert (attempt.signal, attempt.exit_status) == (True, 11)


@pytest.mark.parametrize(("is_optional", "outcome", "status"), [(True, 6, 1), (False, 3, 0)])
def test_slave_failure_is_not_recorded_as_client_error(
    tmp_path: Path, is_optional: bool, outcome: int, status: int
) -> None:
    """After a client error, a client stops asking for work for a while.

    So a failed slave reports success without an output, which the project declares optional, and
    the validator rejects the instance.  The user is shown a client error all the same.  Projects
    that an earlier release set up have a mandatory output, so their database still records client
    errors.
    """
    mariadb.require()
    harness = BoincHarness(tmp_path / "job")
    template = harness.project.root / "templates/pyboinc_out"
    if not is_optional:
        template.write_text(template.read_text().replace("<optional/>", ""))
    harness.call(2, 13)  # the slave raises ValueError for 13
    harness.open()
    harness.submit()
    harness.finish()
    failure = harness.failure("1")
    assert failure.error_mask == 2  # too many errors
    assert {(attempt.outcome, attempt.exit_status) for attempt in failure.attempts} == {
        ("client error", status)
    }
    assert failure.cause == "ValueError: unlucky"
    query = "select distinct outcome, hostid from result where outcome<>1 and hostid<>0"
    rows = harness.project.select(query)
    assert [row_outcome for row_outcome, _ in rows] == [outcome] * 2, "each on another host"
    harness.close()
    StandIn.close_all()


def test_replaced_validator_is_rejected_until_setup(tmp_path: Path) -> None:
    """The project's owner has changed the validator in config.xml, and not run setup again."""
    mariadb.require()
    harness = BoincHarness(tmp_path / "job")
    config = harness.project.root / "config.xml"
    config.write_text(config.read_text().replace("--init_script pyboinc_", "--init_script my_"))
    harness.call(2)
    with pytest.raises(ConfigurationError, match="another validator now.*pyboinc setup"):
        harness.open()
    harness.project.set_up()
    harness.open()
    harness.submit()
    harness.finish()
    assert harness.outcomes() == {"0.out": 4}
    harness.close()
    StandIn.close_all()


def test_peak_memory_is_the_tasks_own_or_else_that_of_enough_samples(tmp_path: Path) -> None:
    mariadb.require()
    harness = BoincHarness(tmp_path / "job")
    harness.call(2)
    harness.open()
    harness.submit()
    harness.finish()
    update = "update result set stderr_out=%s, elapsed_time=%s, peak_working_set_size=5"
    for stderr, elapsed, expected in [
        (peak_line(8e8), 600, 8e8),
        (limit_line(2e8, 3e8), 1, 3e8),
        ("7", 600, 5),
        ("7", 1, None),
    ]:
        harness.project.select(update, stderr, elapsed)
        assert [row.peak_memory for row in harness.backend.attempt_rows(0, 1)] == [expected]
    harness.close()
    StandIn.close_all()
