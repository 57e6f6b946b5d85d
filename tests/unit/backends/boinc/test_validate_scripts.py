"""Tests the shell scripts bin/pyboinc_validate and bin/pyboinc_compare with a fake Python.

BOINC's validator daemon calls these scripts, which call Python and translate its exit status.
Python exits with 0 to accept, 20 to reject, and 3 to try again later.  The scripts exit with 0, 1
and 3.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from pyboinc.backends.boinc import scripts

SHELLS = [name for name in ("sh", "dash", "bash") if shutil.which(name)]


def install(project: Path, python: str) -> Path:
    """Put both scripts into a project; return the directory that its daemons work in."""
    for name in ("bin", "tmp_host"):
        (project / name).mkdir(parents=True)
    for name in (scripts.VALIDATE, scripts.COMPARE):
        (project / "bin" / name).write_text(scripts.read_script(name, python))
        (project / "bin" / name).chmod(0o755)
    return project / "tmp_host"


def fake_python(workdir: Path, last_command: str) -> str:
    """Write a fake Python that prints its arguments, then runs *last_command*; return its path."""
    program = workdir / "my python"
    program.write_text(f'#!/bin/sh\nprintf "%s|" "$BOINC_PROJECT_DIR" "$@"\n{last_command}\n')
    program.chmod(0o755)
    return str(program)


def run_script(
    name: str, *arguments: str, cwd: Path, shell: str = "sh", path: Path | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a script as the daemon does; programs in *path* take precedence over the system's."""
    environment = {**os.environ, "PATH": f"{path or cwd}:{os.environ['PATH']}"}
    command = [shell, f"../bin/{name}", *arguments]
    return subprocess.run(
        command, cwd=cwd, env=environment, capture_output=True, text=True, timeout=60, check=False
    )


@pytest.mark.parametrize("shell", SHELLS)
def test_scripts_pass_paths_and_project_to_validator(tmp_path: Path, shell: str) -> None:
    project = tmp_path / "my project"
    daemon_directory = install(project, fake_python(tmp_path, "exit 0"))
    start = f"{project}|-P|-m|pyboinc.backends.boinc.setup.validate|"
    process = run_script(scripts.VALIDATE, "../upload/a b", "*", cwd=daemon_directory, shell=shell)
    assert (process.returncode, process.stdout) == (0, f"{start}../upload/a b|*|")
    process = run_script(scripts.COMPARE, "one", "two", cwd=daemon_directory, shell=shell)
    assert (process.returncode, process.stdout) == (0, f"{start}--compare|one|two|")


@pytest.mark.parametrize("name", [scripts.VALIDATE, scripts.COMPARE])
@pytest.mark.parametrize(("python_status", "script_status"), [(0, 0), (20, 1), (3, 3)])
def test_scripts_forward_verdict(
    tmp_path: Path, name: str, python_status: int, script_status: int
) -> None:
    daemon_directory = install(tmp_path / "project", fake_python(tmp_path, f"exit {python_status}"))
    process = run_script(name, "x", cwd=daemon_directory)
    assert (process.returncode, process.stderr) == (script_status, "")


@pytest.mark.parametrize("shell", SHELLS)
@pytest.mark.parametrize(
    "failure", ["exit 1", "exit 2", "exit 4", "exit 127", "kill -9 $$", "gone"]
)
def test_scripts_wait_for_broken_interpreter(tmp_path: Path, shell: str, failure: str) -> None:
    """While Python is broken or gone, a script must wait instead of exiting.

    Exiting with "try again later" would make BOINC send the job to other hosts, and finally give it
    up.
    """
    if failure == "gone":
        daemon_directory = install(tmp_path / "project", str(tmp_path / "my python"))
    else:
        daemon_directory = install(tmp_path / "project", fake_python(tmp_path, failure))
    # The fake `sleep` counts its calls with two files, and repairs Python on the third call.
    python = f'"{tmp_path}/my python"'
    repair = f'[ -e two ] && printf "#!/bin/sh\\n" >{python} && chmod +x {python}'
    fake_sleep(tmp_path, f"{repair}\n[ -e one ] && touch two\ntouch one")
    process = run_script(
        scripts.VALIDATE, "x", cwd=daemon_directory, shell=shell, path=tmp_path / "tools"
    )
    assert process.returncode == 0
    assert process.stderr.count("nothing is judged until that is mended") == 1


DAEMON = """
import os, signal, sys
signal.signal(signal.SIGTERM, lambda *_: None)  # like BOINC's validator, do not exit at once
status = os.system(sys.argv[1])
print("went on with status", status, flush=True)
"""


@pytest.mark.parametrize("shell", SHELLS)
@pytest.mark.parametrize("command_suffix", ["", "; exit $?"], ids=["directly", "through a shell"])
def test_waiting_script_ends_daemon_on_stop(
    tmp_path: Path, shell: str, command_suffix: str
) -> None:
    """After bin/stop, a script that is waiting for a broken Python must kill the daemon.

    BOINC's bin/stop creates the file ``stop_daemons``.  A daemon that merely got SIGTERM would
    first take the script's exit status for a verdict on the output, and have the job run again.
    *command_suffix* keeps a shell between the daemon and the script, as ``system()`` does with some
    shells.
    """
    project = tmp_path / "project"
    daemon_directory = install(project, fake_python(tmp_path, "exit 1"))
    fake_sleep(tmp_path, f'touch "{project}/stop_daemons"')
    daemon = subprocess.run(
        [sys.executable, "-c", DAEMON, f"{shell} ../bin/pyboinc_validate x{command_suffix}"],
        cwd=daemon_directory,
        env={**os.environ, "PATH": f"{tmp_path / 'tools'}:{os.environ['PATH']}"},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert daemon.returncode == -signal.SIGKILL
    assert "went on" not in daemon.stdout
    assert "the daemons are to stop" in daemon.stderr


def fake_sleep(workdir: Path, commands: str) -> None:
    """Install a fake ``sleep`` in ``tools/``, which runs the shell *commands* instead."""
    (workdir / "tools").mkdir()
    (workdir / "tools/sleep").write_text(f"#!/bin/sh\n{commands}\n:\n")
    (workdir / "tools/sleep").chmod(0o755)
