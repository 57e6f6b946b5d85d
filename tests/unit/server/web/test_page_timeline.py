"""Tests how the timeline on a run's page lays out attempts."""

from pyboinc.jobs.backend_api.attempt_rows import AttemptRow
from pyboinc.server.web.page_timeline import lay_out


def test_overlapping_attempts_get_lanes_and_unstarted_ones_no_bar() -> None:
    rows = [
        AttemptRow(0, "a", "success", start=0, duration=10),
        AttemptRow(1, "a", "client error", start=5, duration=1e9, error="it crashed"),
        AttemptRow(2, "a", "running", start=9.9),
        AttemptRow(3, "b", "downloading"),
    ]
    (host,) = lay_out(rows, now=30)["hosts"]
    bars = [[(bar["kind"], bar["end"]) for bar in lane] for lane in host["lanes"]]
    assert bars == [[("done", 10), ("running", 30)], [("failed", 30)]]
