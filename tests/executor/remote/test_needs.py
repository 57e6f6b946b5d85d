"""Tests each way in which a file can come to be sent, against each kind of host."""

from __future__ import annotations

import pytest
from pool_files import needs_of, script
from served_pools import run

from pyboinc.backends import Backend
from pyboinc.backends.lab import hosts_of_lab
from pyboinc.jobs.backend_api import hosts
from pyboinc.shipping.analysis.missed_files import find_missed_files
from pyboinc.shipping.analysis.send_policy import RequestedBy, SendRules, reason_not_to_send

PRIVATE = {
    "served project": hosts.OWN_COMPUTERS,
    "lab": hosts_of_lab({"forwards": False}),
    "earlier lab": hosts_of_lab({}),
}
PUBLIC = {
    "BOINC project": hosts.VOLUNTEERS,
    "forwarding lab": hosts_of_lab({"forwards": True}),
    "earlier forwarding lab": hosts_of_lab({"after_adding": ""}),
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
    ("are_private", "in_advance", "on_request"),
    [(True, ["1.csv", "2.csv", "3.csv"], ["1_addresses.csv"]), (False, ["1.csv", "2.csv"], [])],
)
def test_file_without_a_recorded_reason_is_a_guess(tmp_path, are_private, in_advance, on_request):
    names = ["1.csv", "2.csv", "3.csv", "1_addresses.csv", "1_token.csv"]
    for name in names:
        (tmp_path / name).touch()
    read = {str(tmp_path / "1.csv"): RequestedBy.CALL}
    needs = needs_of(
        tmp_path,
        are_private,
        [str(tmp_path / "2.csv")],
        file_reasons=read,
        input_patterns={"[0-9]*.csv"},
    )
    assert needs.inputs_for_every_host() == in_advance
    assert list(filter(needs.may_be_input, names)) == in_advance + on_request


@pytest.mark.parametrize(("pattern", "sent"), [("tokens_*.txt", ["tokens_a.txt"]), ("*.txt", [])])
def test_wildcard_never_stands_for_the_word_token(tmp_path, pattern, sent):
    (tmp_path / "tokens_a.txt").touch()
    assert needs_of(tmp_path, True, input_patterns={pattern}).inputs_for_every_host() == sent


@pytest.mark.parametrize("prefix", ["city_", "tokens_"])
def test_input_with_a_dot_in_its_name_is_sent_like_those_without(tmp_path, prefix):
    names = [f"{prefix}boston", f"{prefix}st.louis"]
    for name in names:
        (tmp_path / name).touch()
    needs = needs_of(tmp_path, True, input_patterns={f"{prefix}*"})
    assert needs.inputs_for_every_host() == names
    assert list(needs.select(names).sent) == names


def test_hosts_pattern_that_is_longer_than_any_name_is_not_searched(tmp_path):
    (tmp_path / "a.csv").touch()
    assert find_missed_files([str(tmp_path)], ["*" * 255], (), bool) == ["a.csv"]
    assert find_missed_files([str(tmp_path)], ["*" * 256], (), bool) == []


def with_data(path, body, arguments):
    workdir = script(path, body, arguments=arguments)
    (workdir / "data").mkdir()
    for name in ("iron", "tin", "zinc", "token"):
        (workdir / f"data/{name}.json").write_text(f"content of {name}")
    return workdir


def files_sent(workdir):
    files = (path for path in (workdir / ".pyboinc").rglob("*") if path.is_file())
    stored = b"".join(path.read_bytes() for path in files)
    return {path.stem for path in (workdir / "data").iterdir() if path.read_bytes() in stored}


READS = "return len(Path(f'data/{argument}.json').read_text())"
LISTS = "return len(list(Path('data').glob('*n?.json')))"
TESTS_ENTRIES = "return len(min(filter(Path.is_file, Path('data').iterdir())).read_text())"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "are_public", "sent"),
    [
        pytest.param(READS, "no", {"iron", "tin", "zinc"}, id="derived pattern, private"),
        pytest.param(READS, "yes", set(), id="derived pattern, public"),
        pytest.param(LISTS, "no", {"zinc"}, id="listed, private"),
        pytest.param(LISTS, "yes", set(), id="listed, public"),
        pytest.param(TESTS_ENTRIES, "yes", {"iron"}, id="only tested, public"),
        pytest.param(TESTS_ENTRIES, "no", {"iron", "tin", "zinc"}, id="only tested, private"),
        pytest.param("return os.path.exists('data/tin.json')", "yes", set(), id="tested by name"),
    ],
)
def test_only_private_hosts_get_files_on_a_guess(tmp_path, body, are_public, sent):
    workdir = with_data(tmp_path, body, ["iron", "tin"])
    ran = run(workdir, "fit.py", code=0 if sent else 2, PYBOINC_PUBLIC_HOSTS=are_public)
    assert files_sent(workdir) == sent
    assert sent or "give the pool include=['data/*.json']" in ran.stderr


@pytest.mark.slow
def test_file_that_a_call_has_missed_goes_to_public_hosts_without_its_like(tmp_path):
    workdir = with_data(tmp_path, f"{READS} if argument else 0", "['']")
    with open(workdir / "fit.py", "a") as file:
        file.write("        print([pool.submit(call, n).result() for n in ('iron', 'tin', 0)])")
    assert run(workdir, "fit.py", PYBOINC_PUBLIC_HOSTS="yes").stdout == "[0]\n[15, 14, 0]\n"
    assert files_sent(workdir) == {"iron", "tin"}


@pytest.mark.slow
def test_archive_for_private_hosts_is_not_reused_for_public_ones(tmp_path):
    workdir = with_data(tmp_path, LISTS, "[os.environ['METAL']]")
    run(workdir, "fit.py", METAL="iron")
    ran = run(workdir, "fit.py", code=2, METAL="tin", PYBOINC_PUBLIC_HOSTS="yes")
    assert "may need data/zinc.json, but public hosts" in ran.stderr
