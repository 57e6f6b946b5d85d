"""Tests in a real run that a public host gets no file merely by asking for it.

The quick tests are in ``test_hostile_host.py``.
"""

from __future__ import annotations

from zipfile import ZipFile

from pools.pool_files import script
from pools.served_pools import run

ASKS_ONLY_ON_A_HOST = """is_host = not os.path.exists(".pyboinc") and "-try-" not in os.getcwd()
    return open("diary.txt").read() if is_host else 0"""


def test_public_host_does_not_get_a_file_that_the_same_call_does_not_need_here(tmp_path):
    workdir = script(tmp_path, ASKS_ONLY_ON_A_HOST, "public_hosts=True", arguments="[0]")
    (workdir / "diary.txt").write_text("dear diary")
    ran = run(workdir, "fit.py", code=2)
    assert "call() reads diary.txt, but public hosts" in ran.stderr
    for path in filter(lambda path: path.is_file(), (tmp_path / ".pyboinc").rglob("*")):
        assert b"dear diary" not in path.read_bytes()
        if path.suffix == ".zip":
            with ZipFile(path) as archive:
                assert not any(name.endswith("diary.txt") for name in archive.namelist())
