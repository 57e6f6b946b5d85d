"""Tests the decoding of the audit events that start a program."""

from __future__ import annotations

from pathlib import Path

import pytest

from pyboinc.process_events import decode

ENVIRONMENT = {"PATH": "/bin"}
FOR_WINDOWS_SHELL = r'C:\Windows\CMD.EXE /c "echo "a" | solver"'


@pytest.mark.parametrize(
    ("event", "arguments", "expected"),
    [
        (
            "subprocess.Popen",
            ("solver", ["solver", Path("a.in")], Path("/run"), ENVIRONMENT),
            ("solver", ["solver", "a.in"], "solver a.in", "/run", ENVIRONMENT),
        ),
        (
            "subprocess.Popen",
            (None, 'solver "a b"', None, None),
            ("", [], 'solver "a b"', None, None),
        ),
        (
            "subprocess.Popen",
            (None, FOR_WINDOWS_SHELL, None, None),
            ("", ["sh", "-c", 'echo "a" | solver'], 'sh -c echo "a" | solver', None, None),
        ),
        ("os.system", (b"ls",), ("sh", ["sh", "-c", "ls"], "sh -c ls", None, None)),
        (
            "os.posix_spawn",
            ("/bin/ls", ("ls",), ENVIRONMENT),
            ("/bin/ls", ["ls"], "ls", None, ENVIRONMENT),
        ),
        ("os.spawn", (0, "ls.exe", ["ls"], None), ("ls.exe", ["ls"], "ls", None, None)),
        ("os.exec", ("/bin/ls", ["ls"], None), ("/bin/ls", ["ls"], "ls", None, None)),
    ],
)
def test_each_event_gives_the_same_form(event, arguments, expected):
    start = decode(event, arguments)
    actual = start.executable, start.arguments, start.line, start.directory, start.environment
    assert actual == expected


@pytest.mark.parametrize(
    ("event", "arguments"), [("os.fork", ()), ("subprocess.Popen", ("ls", ["ls", 1], None, None))]
)
def test_event_without_a_valid_program_gives_none(event, arguments):
    assert decode(event, arguments) is None
