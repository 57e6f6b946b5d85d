"""Changes to a lab's people and keys are atomic across processes."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from runs.cli_apps import run_cli

from pyboinc.lab.server.members.access_keys import AccessKeys, KeyOwner

PROCESSES = 4
INVITATIONS = 15

INVITING_SCRIPT = f"""
import sys
from pathlib import Path
from pyboinc.lab.server.members.access_keys import AccessKeys

print("ready", flush=True)
sys.stdin.read()
keys = AccessKeys(Path(sys.argv[1]))
print(keys.administrator_key)
for number in range({INVITATIONS}):
    print(keys.invite(f"stays-{{sys.argv[2]}}-{{number}}"))
    keys.invite(f"goes-{{sys.argv[2]}}")
    keys.withdraw(f"goes-{{sys.argv[2]}}")
"""
"""Waits until its stdin is closed, then invites and withdraws people, and prints the keys."""


def test_simultaneous_commands_lose_no_change(tmp_path: Path) -> None:
    processes = [
        subprocess.Popen(
            [sys.executable, "-c", INVITING_SCRIPT, tmp_path, str(number)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        for number in range(PROCESSES)
    ]
    for process in processes:
        process.stdout.readline()
    for process in processes:
        process.stdin.close()
    printed = []
    for process in processes:
        with process:
            printed.append(process.stdout.read().split())

    keys = AccessKeys(tmp_path)
    assert [process.returncode for process in processes] == [0] * PROCESSES
    assert len(keys.invited()) == PROCESSES * INVITATIONS
    for process_number, (administrator_key, *invitations) in enumerate(printed):
        assert administrator_key == keys.administrator_key
        assert list(map(keys.owner_of, invitations)) == [
            KeyOwner(f"stays-{process_number}-{number}") for number in range(INVITATIONS)
        ]


@pytest.mark.parametrize("action", ["invite", "withdraw"])
def test_command_says_that_jobs_are_not_isolated(action: str, tmp_path: Path) -> None:
    """All members' jobs run under one account on a computer, so they can read each other's work."""
    (tmp_path / "url").write_text("http://127.0.0.1:8080/\n")
    AccessKeys(tmp_path).invite("ann")
    result = run_cli("lab", action, tmp_path, "ann")
    stream = result.stderr if action == "invite" else result.stdout
    assert (result.exit_code, "run as one user" in stream) == (0, True), result.output
    # Users' scripts take the `pyboinc join` command from the second or the last line of stdout.  So
    # that must have exactly two lines, and the warning must go to stderr.
    if action == "invite":
        _, command = result.stdout.splitlines()
        assert AccessKeys(tmp_path).owner_of(command.split()[-1]) == KeyOwner("ann")
    else:
        assert result.stdout.endswith(f"pyboinc lab keys {tmp_path} --new-office-password\n")


@pytest.mark.parametrize("action", ["invite", "withdraw", "cancel", "delete", "remove"])
def test_empty_name_is_refused_and_starts_no_lab(
    action: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "pyboinc.lab.server.lab_server.Lab", lambda *_: pytest.fail("a lab is started")
    )
    (tmp_path / "url").write_text("http://127.0.0.1:8080/\n")
    result = run_cli("lab", action, tmp_path, "")
    assert (result.exit_code, "''" in result.stderr) == (2, True), result.output
