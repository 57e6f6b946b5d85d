"""Tests what a run says about an absolute path that a call spells out, and what its hosts do."""

from __future__ import annotations

import pytest
from pools.pool_files import script
from pools.served_pools import run, stderr_messages

from pyboinc import system
from pyboinc.errors import SlaveError
from pyboinc.slave.calls.observers.shared_directories import require_paths
from pyboinc.system.covers import can_cover

OPENS = "return __import__('ctypes').CDLL(None).open(os.fsencode({}), 0) > 0"


@pytest.mark.linux
def test_path_is_listed_but_sent_only_once_it_is_in_a_variable(tmp_path):
    if not (system.HAS_OVERLAYS and can_cover()):
        pytest.skip("this system has no user namespaces")
    (tmp_path / "disk").mkdir()
    path = tmp_path / "disk/survey.h5"
    path.write_text("data")
    workdir = script(tmp_path / "job", OPENS.format(repr(str(path))), arguments=[0])
    ran = run(workdir, "fit.py")
    assert ran.stdout == "[True]\n"  # these hosts share the disk
    assert f"call() uses the path {path}, which hosts have only if they share" in ran.stderr
    (stored,) = (workdir / ".pyboinc").glob("*/outputs-*")
    assert f'"required_paths": ["{path.parent}"]' in stored.read_text()

    advised = f"{OPENS.format('SURVEY')}\nSURVEY = {str(path)!r}"
    ran = run(script(tmp_path / "other job", advised, arguments=[0]), "fit.py")
    assert ran.stdout == "[True]\n"
    assert "uses the path" not in ran.stderr
    assert "../disk/survey.h5 (4 bytes)" in ran.stderr
    assert len(stderr_messages(ran)) <= 7  # and the line that names the backend


def test_host_that_lacks_a_required_path_fails_the_call_before_it_begins(tmp_path):
    require_paths([str(tmp_path)])
    with pytest.raises(SlaveError, match="disk, which its host does not have; put each into"):
        require_paths([str(tmp_path / "disk")])


@pytest.mark.usefixtures("trusted_cache")
def test_path_that_python_reads_is_required_of_hosts_and_watched_for_changes(tmp_path):
    disk = tmp_path / "disk"
    disk.mkdir()
    for number in range(3):
        (disk / f"{number}.txt").write_text("old")
    workdir = script(tmp_path / "job", f"return open(f'{disk}/{{argument}}.txt').read()")
    ran = run(workdir, "fit.py")
    assert ran.stdout == "['old', 'old', 'old']\n"  # these hosts share the disk
    assert f"call() uses the path {disk}/, which hosts have only if they share" in ran.stderr
    assert "../disk" not in ran.stderr
    (stored,) = (workdir / ".pyboinc").glob("*/outputs-*")
    assert f'"required_paths": ["{disk}/"]' in stored.read_text()
    assert "3 from the cache" in run(workdir, "fit.py").stderr

    (disk / "1.txt").write_text("newer")
    assert run(workdir, "fit.py").stdout == "['old', 'newer', 'old']\n"
    assert "3 from the cache" in run(workdir, "fit.py").stderr
