"""Tests in real runs that public hosts get fewer files than private ones.

The quick tests are in ``test_needs.py``.
"""

from __future__ import annotations

import pytest
from pools.pool_files import script
from pools.served_pools import run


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


@pytest.mark.parametrize(
    ("body", "are_public", "sent"),
    [
        pytest.param(READS, "no", {"iron", "tin"}, id="derived pattern, private"),
        pytest.param(READS, "yes", set(), id="derived pattern, public"),
        pytest.param(LISTS, "no", {"zinc"}, id="listed, private"),
        pytest.param(LISTS, "yes", set(), id="listed, public"),
        pytest.param(TESTS_ENTRIES, "yes", {"iron"}, id="only tested, public"),
        pytest.param(TESTS_ENTRIES, "no", {"iron", "tin", "zinc"}, id="only tested, private"),
        pytest.param("return os.path.exists('data/tin.json')", "yes", set(), id="tested by name"),
    ],
)
def test_only_private_hosts_get_files_that_a_call_has_only_looked_for(
    tmp_path, body, are_public, sent
):
    workdir = with_data(tmp_path, body, ["iron", "tin"])
    ran = run(workdir, "fit.py", code=0 if sent else 2, PYBOINC_PUBLIC_HOSTS=are_public)
    assert files_sent(workdir) == sent
    assert sent or "give the pool include=['data/*.json']" in ran.stderr


def test_file_that_a_call_has_missed_goes_to_public_hosts_without_its_like(tmp_path):
    workdir = with_data(tmp_path, f"{READS} if argument else 0", "['']")
    with open(workdir / "fit.py", "a") as file:
        file.write("        print([pool.submit(call, n).result() for n in ('iron', 'tin', 0)])")
    assert run(workdir, "fit.py", PYBOINC_PUBLIC_HOSTS="yes").stdout == "[0]\n[15, 14, 0]\n"
    assert files_sent(workdir) == {"iron", "tin"}


def test_archive_for_private_hosts_is_not_reused_for_public_ones(tmp_path):
    workdir = with_data(tmp_path, LISTS, "[os.environ['METAL']]")
    run(workdir, "fit.py", METAL="iron")
    ran = run(workdir, "fit.py", code=2, METAL="tin", PYBOINC_PUBLIC_HOSTS="yes")
    assert "may need data/zinc.json, but public hosts" in ran.stderr
