"""Tests which of the user's files a call reports that its host lacks."""

from __future__ import annotations

from pathlib import Path

from job_hosts.slot_python import python
from pools.pool_slot import MANIFEST, write_archive

from pyboinc import codec
from pyboinc.slave.calls.observers.hashed_names import hash_of_name
from pyboinc.slave.calls.results.call_report import CallReport

SCRIPT = '''
import os, sqlite3, sys
from pathlib import Path

def interrupt_own_access():
    """Leave what a signal leaves if it stops a call while PyBOINC itself uses a file."""
    sys.modules["pyboinc.slave.calls.observers.job_events"].OWN_ACCESS.__enter__()

def area(expression):
    try:
        eval(expression)
    except (OSError, sqlite3.OperationalError):
        pass
'''

USERS_FILES = "my rates.db", "a.txt", "new.txt", "gone.txt", "log.txt"

CALLS = {
    # The call, and the file for lack of which it fails.
    "sqlite3.connect('file:my%20rates.db?mode=ro', uri=True)": "my rates.db",
    "interrupt_own_access()": None,
    "open('a.txt')": "a.txt",
    "os.stat('a.txt')": "a.txt",
    "os.access('a.txt', os.R_OK)": "a.txt",
    "os.path.isfile('a.txt')": "a.txt",
    "Path('a.txt').exists()": "a.txt",
    "open('unknown.txt')": None,
    "os.path.exists('new.txt') or Path('new.txt').write_text('1')": None,
    "Path('gone.txt').unlink(missing_ok=True) or open('gone.txt')": None,
    "open('log.txt', 'a').close() or open('log.txt').close()": "log.txt",
}


def test_call_fails_if_it_needs_a_file_that_was_not_sent(tmp_path: Path) -> None:
    hashes = b"".join(map(hash_of_name, USERS_FILES))
    write_archive(tmp_path, SCRIPT, {**MANIFEST, "local_files": hashes})
    job_input = bytes(16 * len(CALLS)), ([(call,) for call in CALLS], {})
    (tmp_path / "in").write_bytes(codec.encode(job_input, "the calls", codec.Registry({})))

    ran = python(tmp_path, "-m", "pyboinc.slave.runner", "archive.zip", "job.py")

    _, errors, _, reports = codec.decode((tmp_path / "out").read_bytes(), codec.Registry({}))
    for index, (call, missed) in enumerate(CALLS.items()):
        report = CallReport.decode(reports.get(index, b"{}"))
        assert list(report.looked_for) == ([missed] if missed else []), call
        assert (index in errors) == bool(missed), call
        if missed:
            first_frame = errors[index][-1].splitlines()[1]
            assert "fit.py" in first_frame, call
    assert "the call looked for my rates.db, which exists on your computer" in ran.stderr
