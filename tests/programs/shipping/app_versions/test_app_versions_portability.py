"""Tests features that depend on how the computer that runs them is set up.

They cover another version of pandas, a BOINC client that runs as another user, and the number of
cores.
"""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pandas as pd
import pytest

from pyboinc.codec import tables
from pyboinc.joblib_backend import PyboincBackend
from pyboinc.server.serve.attaching import other_users_can_start
from pyboinc.shipping.app_versions.system_python import make_script
from pyboinc.shipping.archive import signing


@pytest.mark.parametrize(("old_name", "new_name"), [("A-DEC", "Y-DEC"), ("H", "h"), ("T", "min")])
def test_periods_from_other_pandas_versions_are_decoded(old_name: str, new_name: str) -> None:
    """pandas has renamed these frequencies, and a host may still use the old names."""
    assert tables.make_period(5, old_name) == tables.make_period(5, new_name)
    assert (
        tables.make_period_array([5, 6], old_name).dtype
        == tables.make_period_array([5, 6], new_name).dtype
    )
    with pytest.raises(ValueError, match="frequency"):
        tables.make_period(5, "no such")
    assert tables.make_period(5, "M") == pd.Period("1970-06")


def test_client_falls_back_to_python3(tmp_path: Path) -> None:
    """A served project's script prefers the user's Python, which a client may be unable to run."""
    python = tmp_path / "python3"
    python.write_text('#!/bin/sh\necho "python3 $1"\n')
    python.chmod(0o755)
    key = signing.public_key(signing.generate())
    # The fake python3 prints its name.  Of the preferred Pythons, /home/ada/python does not exist,
    # and /bin/echo stands in for one that does.
    expected = {"": "python3 -I", "/home/ada/python": "python3 -I", "/bin/echo": "-I"}
    for preferred_python, expected_start in expected.items():
        program = tmp_path / "program"
        program.write_bytes(make_script(key, preferred_python))
        environ = {"PATH": f"{tmp_path}:/bin"}
        ran = subprocess.run(["sh", program], env=environ, capture_output=True, text=True)
        assert ran.stdout.startswith(expected_start), ran


def test_preferred_python_loads_no_library_of_the_project(tmp_path: Path) -> None:
    python = tmp_path / "my python"
    python.write_text('#!/bin/sh\necho "$LD_LIBRARY_PATH"\n')
    python.chmod(0o755)
    program = tmp_path / "program"
    program.write_bytes(make_script(signing.public_key(signing.generate()), str(python)))
    environ = {"LD_LIBRARY_PATH": "../../projects/lab:.:../..:/opt/lib"}
    ran = subprocess.run(["/bin/sh", program], env=environ, capture_output=True, text=True)
    assert ran.stdout == "/opt/lib\n"


def test_python_in_private_directory_is_unusable_by_client(tmp_path: Path) -> None:
    """A BOINC client usually runs as its own user, who can't enter private directories."""
    assert other_users_can_start("/bin/sh")
    (tmp_path / "python").symlink_to("/bin/sh")
    tmp_path.chmod(0o700)
    assert not other_users_can_start(str(tmp_path / "python"))
    assert not other_users_can_start("/home/ada/venv/bin/python")


def test_joblib_effective_n_jobs_is_cpu_count() -> None:
    assert PyboincBackend().effective_n_jobs(-1) == os.cpu_count()
    assert PyboincBackend().effective_n_jobs(1) == 1
