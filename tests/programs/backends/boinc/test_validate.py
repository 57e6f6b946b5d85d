"""Tests the program that BOINC's validator daemon runs to check and compare outputs.

It applies the user's *rules*: the functions ``validate`` and ``compare`` in the job directory's
``app_types.py``.  Rejecting an output counts against the volunteer's host, so a problem on the
server must never lead to a rejection.

The exit status PROJECT_BROKEN makes the calling script wait until the project is repaired.  A
batch's *registration* is the file that tells the daemons where its outputs go and where its job
directory is.
"""

from __future__ import annotations

import importlib
import os
import pickle
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from boinc_project.project_directory import make_project
from runs.masters import TYPES
from scipy import stats

from pyboinc.backends.boinc import scripts
from pyboinc.backends.boinc.batch_registration import LAB_COMPARISON
from pyboinc.backends.boinc.checks.quorum_check import check_quorum
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.setup import validate
from pyboinc.backends.boinc.setup.validate import (
    ACCEPT,
    PROJECT_BROKEN,
    REJECT,
    RETRY_LATER,
    RulesUnavailable,
)
from pyboinc.codec import encode
from pyboinc.errors import ConfigurationError, PyboincError
from pyboinc.jobs.jobdir.run_record import RunRecord

RULES = """
from pyboinc import close_to
compare = close_to(1e-6)
def validate(output):
    import os
    if output == "hang":
        while True: pass
    if output == "abort": os.abort()
    return output >= 0
"""


class Server:
    """A project's directory with one batch, number 7, whose job directory is beside it."""

    def __init__(self, path: Path) -> None:
        self.project = path / "project"
        self.job = path / "job"
        self.batches = self.project / "pyboinc" / "batches"
        for directory in (self.batches, self.project / "upload/3f", self.job / ".pyboinc"):
            directory.mkdir(parents=True)
        self.write_app_types(TYPES + RULES)
        self.register(f"{self.job}/new")
        self.write_run_record()

    def write_app_types(self, text: str) -> None:
        """Replace app_types.py with *text*, and forget the imported module."""
        sys.modules.pop("app_types", None)
        (self.job / "app_types.py").write_text(text)

    def register(self, *lines: str) -> None:
        """Write the file that tells the project's daemons where the batch's job directory is."""
        (self.batches / "7").write_text("".join(f"{line}\n" for line in lines))

    def write_run_record(self, batch: str | None = "7") -> None:
        """Write the job directory's run record, which names its current *batch*."""
        record = RunRecord("token", "boinc", 1, "app_master.py", modules=["app_types"], batch=batch)
        (self.job / ".pyboinc/run.json").write_text(record.to_json())

    def upload(self, value: Any, instance: int = 0, workunit: str = "pyb_7_3") -> str:
        """Store *value* as an uploaded output and return its path; bytes are not encoded."""
        path = self.project / "upload/3f" / f"{workunit}_{instance}_r1804289383_0"
        path.write_bytes(value if isinstance(value, bytes) else encode(value))
        return str(path)


def check_in_this_process(
    load: Callable[[], Any], check: Callable[[Any], str | None]
) -> str | None:
    """A replacement for ``validate._check_in_child`` that does not fork."""
    try:
        rules = load()
    except PyboincError as error:
        raise RulesUnavailable(str(error)) from None
    return check(rules)


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Server:
    """A working project, whose rules are run in the test's process."""
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setattr(validate, "_check_in_child", check_in_this_process)
    server = Server(tmp_path)
    monkeypatch.setenv("BOINC_PROJECT_DIR", str(server.project))
    return server


ReadStderr = Callable[[], str]


@pytest.fixture
def read_stderr(capsys: pytest.CaptureFixture[str]) -> ReadStderr:
    """Returns a function that returns what was written to stderr since its last call."""
    return lambda: capsys.readouterr().err


@pytest.mark.linux  # APFS refuses names that are not UTF-8
def test_rules_are_found_in_latin1_directory(server: Server) -> None:
    job = server.job.rename(server.job.with_name(os.fsdecode(b"caf\xe9")))
    (server.batches / "7").write_bytes(os.fsencode(f"{job}/new\n"))
    assert validate.main([server.upload(1.0)]) == ACCEPT
    assert validate.main([server.upload(-1.0)]) == REJECT


def test_output_is_accepted_or_rejected(server: Server, read_stderr: ReadStderr) -> None:
    assert validate.main([server.upload(1.0)]) == ACCEPT
    assert read_stderr() == ""
    assert validate.main([server.upload(-1.0)]) == REJECT
    message = "is not valid: validate in app_types.py says that it is not valid"
    assert read_stderr() == f"pyboinc: pyb_7_3_0_r1804289383_0 {message}\n"
    assert validate.main([server.upload(b"cos\nsystem\n(S'touch here'\ntR.")]) == REJECT
    assert "not a pickle of protocol" in read_stderr()
    assert validate.main([server.upload("text")]) == REJECT
    assert "raised TypeError: '>=' not supported" in read_stderr()


def test_outputs_are_compared_with_app_tolerance(server: Server, read_stderr: ReadStderr) -> None:
    first, near, far = (server.upload(value, i) for i, value in enumerate((1.0, 1.0 + 1e-9, 2.0)))
    reissued = server.upload(1.0, 0, "pyb_7_3_2")
    assert validate.main(["--compare", first, near]) == ACCEPT
    assert validate.main(["--compare", reissued, first]) == ACCEPT
    assert validate.main(["--compare", first, far]) == REJECT
    assert "does not agree with pyb_7_3_2_r1804289383_0" in read_stderr()
    server.write_app_types(TYPES)
    assert validate.main(["--compare", first, near]) == REJECT
    assert validate.main(["--compare", first, reissued]) == ACCEPT
    # With several files for each instance, the first half is compared with the second half.
    assert validate.main(["--compare", first, first, first, far]) == REJECT
    assert validate.main(["--compare", first, near, first, near]) == ACCEPT


@dataclass
class Measurement:
    value: float


def test_outputs_of_a_lab_are_compared_without_their_classes(server: Server) -> None:
    """A lab runs no user code, so the app_types.py here must be ignored."""
    server.write_app_types("raise SystemExit\ndef validate(output): ...")
    record = RunRecord("token", "boinc", 1, "app.py", project={LAB_COMPARISON: "1e-06 0.0"})
    (server.job / ".pyboinc/run.json").write_text(record.to_json())
    outputs = (pickle.dumps(Measurement(value), 4) for value in (1.0, 1.0 + 1e-9, 2.0))
    first, near, far = (server.upload(output, i) for i, output in enumerate(outputs))
    assert validate.main([first]) == ACCEPT
    assert validate.main(["--compare", first, near]) == ACCEPT
    assert validate.main(["--compare", first, far]) == REJECT


def test_missing_output_is_rejected(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    """If the whole upload directory is missing, the project is at fault instead of the host.

    ``_require_needed`` would ask the database whether the job was cancelled, so it is disabled.
    """
    monkeypatch.setattr(validate, "_require_needed", lambda name: None)
    path = Path(server.upload(1.0))
    path.unlink()
    assert validate.main([str(path)]) == REJECT
    path.symlink_to(server.job / "app_types.py")
    assert validate.main([str(path)]) == REJECT
    path.unlink()
    path.mkdir()
    assert validate.main([str(path)]) == REJECT
    assert validate.main([str(server.project / "upload/fff" / path.name)]) == REJECT
    assert validate.main([str(server.project / "elsewhere/fff" / path.name)]) == PROJECT_BROKEN


def test_output_of_unknown_batch_is_accepted(server: Server, read_stderr: ReadStderr) -> None:
    """The output came too late to be used, but its host should still get credit."""
    late = server.upload(-1.0, workunit="pyb_6_3")
    assert validate.main([late]) == ACCEPT
    assert validate.main(["--compare", late, server.upload(3.0, 1, "pyb_6_3")]) == ACCEPT
    other = server.upload(-1.0, workunit="by_hand")
    assert validate.main([other]) == ACCEPT
    server.write_run_record(batch="8")  # the job directory now has another batch
    assert validate.main([server.upload(-1.0)]) == ACCEPT
    assert read_stderr() == ""


# For each case: a function that damages the job directory, and a pattern for the logged message.
UNLOADABLE_RULES: dict[str, tuple[Callable[[Server], Any], str]] = {
    "empty registration": (lambda server: server.register(), "is empty"),
    "job directory is away": (
        lambda server: server.job.rename(server.job.with_name("x")),
        "can not be read",
    ),
    "record is damaged": (
        lambda server: (server.job / ".pyboinc/run.json").write_text("{"),
        "not in PyBOINC's format",
    ),
    "half an app_types.py": (
        lambda server: server.write_app_types("def validate(output"),
        "cannot be read: '\\(' was",
    ),
    "missing library": (
        lambda server: server.write_app_types("import no_such\n" + RULES),
        "install what it",
    ),
    "author's mistake": (
        lambda server: server.write_app_types("def validate(): pass"),
        "cannot be called as",
    ),
}


@pytest.mark.parametrize("case", UNLOADABLE_RULES)
def test_unloadable_rules_accept_output_and_defer_comparison(
    server: Server, read_stderr: ReadStderr, case: str
) -> None:
    first = server.upload(-1.0)
    other = server.upload(-2.0, 1)
    damage, message = UNLOADABLE_RULES[case]
    damage(server)
    assert validate.main([first]) == ACCEPT, "its master looks at it once more"
    assert re.search(f"is accepted unchecked: .*{message}", read_stderr())
    assert validate.main(["--compare", first, first]) == ACCEPT, "equal to the byte"
    assert validate.main(["--compare", first, other]) == RETRY_LATER
    assert re.search(f"is compared later: .*{message}", read_stderr())


# For each case: a function that damages the project, and a pattern for the logged message.
PROJECT_FAULTS: dict[str, tuple[Callable[[Server], Any], str]] = {
    "setup was not run": (
        lambda server: server.batches.rename(server.project / "x"),
        "pyboinc setup .* makes it",
    ),
    "registration is no file": (
        lambda server: [(server.batches / "7").unlink(), (server.batches / "7").mkdir()],
        "registration of batch 7 can not be read",
    ),
}


@pytest.mark.parametrize("case", PROJECT_FAULTS)
def test_broken_project_gives_no_verdict(
    server: Server, read_stderr: ReadStderr, case: str
) -> None:
    first = server.upload(-1.0)
    damage, message = PROJECT_FAULTS[case]
    damage(server)
    assert validate.main([first]) == PROJECT_BROKEN
    assert re.search(f"can not be checked: .*{message}", read_stderr())


@pytest.mark.parametrize("arguments", [(), ("--compare",), ("--compare", "one")])
def test_wrong_arguments_print_usage(arguments: tuple[str, ...], read_stderr: ReadStderr) -> None:
    assert validate.main(arguments) == PROJECT_BROKEN
    assert read_stderr().startswith("usage: ")


def test_unreadable_output_is_project_error(
    server: Server, monkeypatch: pytest.MonkeyPatch, read_stderr: ReadStderr
) -> None:
    first = server.upload(1.0)

    def refuse(path: object, *arguments: object, **keywords: object) -> int:
        raise PermissionError(13, "Permission denied", str(path))

    monkeypatch.setattr(os, "open", refuse)
    assert validate.main([first]) == PROJECT_BROKEN
    assert "cannot be opened: Permission denied" in read_stderr()


def test_registration_names_job_directory_for_custom_outputs(server: Server) -> None:
    """If outputs do not go to the job directory's new/, a second line names the job directory."""
    server.register(f"{server.project}/pyboinc/kept/7", str(server.job))
    assert validate.main([server.upload(1.0)]) == ACCEPT
    assert validate.main([server.upload(-1.0)]) == REJECT


def test_quorum_with_trivial_validator_is_rejected(tmp_path: Path) -> None:
    """BOINC's "trivial" validator accepts every output without comparing it with any other."""
    root = make_project(tmp_path / "project")
    project = Project(root, "pyboinc")
    config = root / "config.xml"
    config.write_text(config.read_text().replace("user_per_wu>0", "user_per_wu>1"))
    check_quorum(project, 2)
    daemon = "<daemon><cmd> sample_{}_validator -d 3 --app {} </cmd></daemon></daemons>"
    text = config.read_text()
    for kind, app in (("bitwise", "pyboinc"), ("trivial", "another")):
        config.write_text(text.replace("</daemons>", daemon.format(kind, app)))
        check_quorum(project, 2)
    config.write_text(text.replace("</daemons>", daemon.format("trivial", "pyboinc")))
    check_quorum(project, 1)
    with pytest.raises(ConfigurationError, match=r"would have no effect .*--validator script"):
        check_quorum(project, 2)


# Running the program as a subprocess, as the daemon does.


@pytest.fixture
def run_script(server: Server) -> Callable[..., subprocess.CompletedProcess[str]]:
    """Returns a function that runs one of the project's scripts as the validator daemon does."""
    daemon = server.project / "tmp_host"
    daemon.mkdir()
    (server.project / "bin").mkdir()
    for name in (scripts.VALIDATE, scripts.COMPARE):
        (server.project / "bin" / name).write_text(scripts.read_script(name, sys.executable))
        (server.project / "bin" / name).chmod(0o755)

    def run_script(name: str, *paths: str) -> subprocess.CompletedProcess[str]:
        command = [f"../bin/{name}", *paths]
        return subprocess.run(command, cwd=daemon, capture_output=True, text=True, check=False)

    return run_script


def test_scripts_validate_end_to_end(
    server: Server, run_script: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    good = server.upload(1.0)
    bad = server.upload(-1.0, 1)
    before = sorted(server.job.rglob("*"))
    assert run_script(scripts.VALIDATE, good).returncode == 0
    refused = run_script(scripts.VALIDATE, bad)
    assert (refused.returncode, refused.stdout) == (1, "")
    assert "pyb_7_3_1_r1804289383_0 is not valid: validate in app_types.py says" in refused.stderr
    assert run_script(scripts.COMPARE, good, good).returncode == 0
    assert run_script(scripts.COMPARE, good, bad).returncode == 1
    server.write_app_types("import no_such\n" + RULES)
    assert run_script(scripts.COMPARE, good, bad).returncode == 3
    assert sorted(server.job.rglob("*")) == before, "nothing is written into the job directory"


def test_missing_server_package_does_not_invalidate_output(
    server: Server, run_script: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    server.write_app_types(TYPES)
    sys.path.insert(0, str(server.job))  # a fixture restores sys.path after the test
    types = importlib.import_module("app_types")
    output, other = (server.upload(types.Output(value), value) for value in (4, 5))
    assert run_script(scripts.VALIDATE, output).returncode == 0
    assert run_script(scripts.COMPARE, output, other).returncode == 1
    server.write_app_types("import no_such_package\n" + TYPES)
    validation = run_script(scripts.VALIDATE, output)
    assert validation.returncode == 0
    assert (
        "is accepted unchecked: app_types cannot be imported: ModuleNotFoundError"
        in validation.stderr
    )
    assert run_script(scripts.COMPARE, output, other).returncode == 3
    check = [sys.executable, "-P", "-m", "pyboinc.backends.boinc.setup.validate", "--check"]
    checked = subprocess.run([*check, server.job], capture_output=True, text=True, check=False)
    assert checked.returncode == REJECT
    assert checked.stdout.startswith("app_types cannot be imported: ModuleNotFoundError: No mod")
    assert sys.executable in checked.stdout
    server.write_app_types(TYPES)
    assert subprocess.run([*check, server.job], check=False).returncode == ACCEPT


@pytest.mark.parametrize("library", ["numpy", "scipy", "pandas"])
def test_missing_array_library_does_not_invalidate_output(
    server: Server, run_script: Callable[..., subprocess.CompletedProcess[str]], library: str
) -> None:
    server.write_app_types(TYPES)
    values = {"numpy": np.arange, "scipy": lambda n: stats.describe([1, n]), "pandas": pd.Series}
    output = server.upload(values[library](4))
    (server.project / f"{library}.py").write_text("raise ImportError")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(server.project))
        run = run_script(scripts.VALIDATE, output)
    assert run.returncode == 0
    assert f"{library} cannot be imported: it is not installed; " in run.stderr


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("hang", "is not valid: app_types.py took longer than 1 s"),
        ("abort", "is not valid: app_types.py ended its process"),
    ],
)
def test_misbehaving_validate_function_rejects_output(
    server: Server, value: object, message: str
) -> None:
    program = (
        "import sys; from pyboinc.backends.boinc.setup import validate; "
        "validate.TIMEOUT_SECONDS = 1.0; sys.exit(validate.main(sys.argv[1:]))"
    )
    if value != "hang":
        program = program.replace("1.0", "60.0")
    command = [sys.executable, "-P", "-c", program, server.upload(value)]
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    assert run.returncode == REJECT, run.stderr
    assert message in run.stderr


def test_app_types_exiting_on_import_accepts_output_unchecked(server: Server) -> None:
    server.write_app_types("import os\ndef validate(output): return True\nos._exit(0)\n")
    command = [
        sys.executable,
        "-P",
        "-m",
        "pyboinc.backends.boinc.setup.validate",
        server.upload(1.0),
    ]
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    assert run.returncode == ACCEPT
    assert "is accepted unchecked: importing app_types.py exits or hangs" in run.stderr


def test_subprocesses_of_validate_end_with_verdict(server: Server) -> None:
    """Otherwise every validated output could leave a process behind on the server."""
    server.write_app_types(
        "import os, subprocess\n"
        "def validate(output):\n    subprocess.Popen(['sleep', '600'])\n    os._exit(0)\n"
    )
    command = [sys.executable, "-P", "-m", validate.__name__, server.upload(1.0)]
    # run() returns only when all processes that inherited the stderr pipe have exited.
    run = subprocess.run(command, capture_output=True, text=True, check=False, timeout=15)
    assert run.returncode == REJECT
    assert "is not valid: app_types.py ended its process" in run.stderr


# Each check logs the process that has forked it, and kills that process once if the output asks.
RULES_THAT_LOG = """
import os
def validate(output):
    with open("parents", "a") as log:
        print(os.getppid(), file=log)
    if output == "kill" and not os.path.exists("killed"):
        os.mkdir("killed")
        os.kill(os.getppid(), 9)
    return output != "bad"
"""


@pytest.mark.skipif(sys.platform != "linux", reason="the script finds its daemon in /proc")
@pytest.mark.parametrize("shell", ["sh", "bash"])
def test_resident_answers_the_daemon_and_is_replaced_if_killed(server: Server, shell: str) -> None:
    server.write_app_types(RULES_THAT_LOG)
    (server.project / "bin").mkdir()
    (server.project / "bin/check").write_text(scripts.read_script(scripts.VALIDATE))
    program = shutil.copy("/bin/sh", server.project / "bin/script_validator")
    values = ["good", "bad", "good", "kill", "bad"]
    paths = [server.upload(value, instance) for instance, value in enumerate(values)]
    loop = f'for path; do {shell} bin/check "$path"; echo $? >>statuses; done'

    command = [program, "-c", loop, "daemon", *paths]
    with subprocess.Popen(command, cwd=server.project, start_new_session=True) as daemon:
        try:
            daemon.wait(timeout=60)
        finally:
            os.killpg(daemon.pid, signal.SIGKILL)  # also the resident

    assert (server.project / "statuses").read_text().split() == ["0", "1", "0", "0", "1"]
    parents = (server.project / "parents").read_text().split()
    assert [parents.index(parent) for parent in parents] == [0, 1, 1, 1, 4, 5]
