"""What other users, versions of pandas and packages need is there for them."""

from __future__ import annotations

import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pandas as pd
import pytest

from pyboinc.app_versions.bytecode import add_pycache
from pyboinc.app_versions.wheels import _installed_versions, _unpacked
from pyboinc.archive import signing
from pyboinc.backends.served.attaching import other_users_can_start
from pyboinc.backends.served.offered_versions import make_script
from pyboinc.codec import tables
from pyboinc.joblib_backend import PyboincBackend


@pytest.mark.parametrize(("then", "now"), [("A-DEC", "Y-DEC"), ("H", "h"), ("T", "min")])
def test_periods_from_other_pandas_versions_are_decoded(then: str, now: str) -> None:
    """Tables: a year or an hour is one, whatever the version that wrote it calls it."""
    assert tables.make_period(5, then) == tables.make_period(5, now)
    assert (
        tables.make_period_array([5, 6], then).dtype == tables.make_period_array([5, 6], now).dtype
    )
    with pytest.raises(ValueError, match="frequency"):
        tables.make_period(5, "no such")
    assert tables.make_period(5, "M") == pd.Period("1970-06")


def test_client_falls_back_to_python3(tmp_path: Path) -> None:
    """Served: its jobs run in python3; the user's own is closed to it."""
    python = tmp_path / "python3"
    python.write_text('#!/bin/sh\necho "python3 $1"\n')
    python.chmod(0o755)
    key = signing.public_key(signing.generate())
    expected = {"": "python3 -I", "/home/ada/python": "python3 -I", "/bin/echo": "-I"}
    for mine, starts in expected.items():
        program = tmp_path / "program"
        program.write_bytes(make_script(key, mine))
        environ = {"PATH": f"{tmp_path}:/bin"}
        ran = subprocess.run(["sh", program], env=environ, capture_output=True, text=True)
        assert ran.stdout.startswith(starts), ran


def test_python_in_private_directory_is_unusable_by_client(tmp_path: Path) -> None:
    """Served: not if it is in a home, or a virtual environment that is closed to others."""
    assert other_users_can_start("/bin/sh")
    (tmp_path / "python").symlink_to("/bin/sh")
    tmp_path.chmod(0o700)
    assert not other_users_can_start(str(tmp_path / "python"))
    assert not other_users_can_start("/home/ada/venv/bin/python")


def test_packages_keep_tests_stubs_and_sources(tmp_path: Path) -> None:
    """Build: tests, stubs and sources travel, and modules are compiled all the same."""
    with zipfile.ZipFile(tmp_path / "a.whl", "w") as wheel:
        for name in ("a/__init__.py", "a/__init__.pyi", "a/tests/helper.py", "a/fast.c"):
            wheel.writestr(name, "")
    files = add_pycache(dict(_unpacked(tmp_path / "a.whl")))
    assert {"a/__init__.py", "a/__init__.pyi", "a/tests/helper.py"} < files.keys()
    assert "a/fast.c" not in files
    assert f"a/__pycache__/__init__.{sys.implementation.cache_tag}.pyc" in files


def test_joblib_effective_n_jobs_is_cpu_count() -> None:
    """Pools: it asks joblib's backend how many calls work at once here."""
    assert PyboincBackend().effective_n_jobs(-1) == os.cpu_count()
    assert PyboincBackend().effective_n_jobs(1) == 1


def test_a_shadowed_distribution_sets_no_version(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The user's code was tested with the first one on sys.path."""
    for version in "1.0", "2.0":
        info = tmp_path / version / f"twice-{version}.dist-info"
        info.mkdir(parents=True)
        (info / "METADATA").write_text(f"Name: twice\nVersion: {version}\n")
    monkeypatch.setattr(sys, "path", [str(tmp_path / "2.0"), str(tmp_path / "1.0")])

    assert _installed_versions() == {"twice": "2.0"}
