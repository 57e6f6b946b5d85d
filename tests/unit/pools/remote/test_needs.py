"""Tests each way in which a file can come to be sent, against each kind of host."""

from __future__ import annotations

import pytest
from pools.pool_files import needs_of

from pyboinc.backends import Backend
from pyboinc.jobs.backend_api import hosts
from pyboinc.lab.backend import hosts_of_lab
from pyboinc.shipping.analysis.missed_files import find_missed_files
from pyboinc.shipping.analysis.send_policy import RequestedBy, SendRules, reason_not_to_send

PRIVATE = {
    "this computer": hosts.THIS_COMPUTER,
    "trusted lab": hosts_of_lab({"forwards": False}, is_trusted=True),
}
PUBLIC = {
    "served project": hosts.OWN_COMPUTERS,
    "lab": hosts_of_lab({"forwards": False}, is_trusted=False),
    "BOINC project": hosts.VOLUNTEERS,
    "forwarding lab": hosts_of_lab({"forwards": True}, is_trusted=True),
    "third party's backend": Backend.describe_hosts(None),
}
RECEIVERS = {"all": [*PRIVATE, *PUBLIC], "private": [*PRIVATE], "none": []}

TABLE = """
                NAME  CALL  PATTERN  SOURCE  RELATED  GUESS
pyboinc.toml    none  none  none     none    none     none
passwords.txt   all   none  none     none    none     none
.ssh/config     all   none  none     none    none     none
.data/a.csv     all   all   none     none    private  private
token.json      all   all   all      none    private  none
server.pem      all   all   all      none    private  none
run.log         all   all   all      none    private  private
a.csv           all   all   all      all     private  private
"""
REQUESTS, *ROWS = map(str.split, TABLE.strip().splitlines())
CELLS = [(name, *cell) for name, *row in ROWS for cell in zip(REQUESTS, row, strict=True)]


@pytest.mark.parametrize(("name", "requested_by", "receivers"), CELLS)
def test_which_hosts_get_a_file(tmp_path, name, requested_by, receivers):
    path = tmp_path / name
    path.parent.mkdir(exist_ok=True)
    path.touch()
    request = name, path, RequestedBy[requested_by]
    assert [
        kind
        for kind, its_hosts in (PRIVATE | PUBLIC).items()
        if not reason_not_to_send(*request, rules=SendRules.of(its_hosts.are_private))
    ] == RECEIVERS[receivers]


@pytest.mark.parametrize(
    ("are_private", "on_request"),
    [(True, ["1.csv", "2.csv", "3.csv", "1_addresses.csv"]), (False, ["1.csv", "2.csv"])],
)
def test_file_without_a_recorded_reason_is_a_guess(tmp_path, are_private, on_request):
    names = ["1.csv", "2.csv", "3.csv", "1_addresses.csv", "1_token.csv"]
    for name in names:
        (tmp_path / name).touch()
    read = {str(tmp_path / "1.csv"): RequestedBy.CALL}
    needs = needs_of(tmp_path, are_private, [str(tmp_path / "2.csv")], file_reasons=read)
    assert list(needs.select(names).sent) == on_request


def test_hosts_pattern_that_is_longer_than_any_name_is_not_searched(tmp_path):
    (tmp_path / "a.csv").touch()
    assert find_missed_files([str(tmp_path)], ["*" * 255], (), bool) == ["a.csv"]
    assert find_missed_files([str(tmp_path)], ["*" * 256], (), bool) == []
