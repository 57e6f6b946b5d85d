"""Tests of the user's ``validate`` and ``compare`` functions, which are called *rules* here.

The rules are defined in app_types.py.  The tests apply them directly, then in the separate process
that protects a server from them (`IsolatedValidator`), and finally in whole runs of a master.

A validator's ``refusal(data)`` says why an encoded output is invalid, or returns None.  Its
``same(a, b)`` says whether two outputs agree.
"""

from __future__ import annotations

import importlib
import inspect
import math
import os
import posix
import select
import signal
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from runs.masters import SLAVE, TIMEOUT, TYPES, Workdir

from pyboinc.codec import encode
from pyboinc.config.faults import FaultKind, FaultPlan
from pyboinc.errors import ConfigurationError, JobDirectoryError
from pyboinc.jobs.project import Outcome, ValidateState
from pyboinc.server.batch_database.records import Tally
from pyboinc.server.batch_database.store import Store
from pyboinc.shipping.validation.output_rules import OutputValidator, UserRules, load_user_rules
from pyboinc.shipping.validation.user_classes import UserClasses
from pyboinc.worker import isolated_validator
from pyboinc.worker.isolated_validator import IsolatedValidator, call_in_fork
from pyboinc.worker.slave_faults import make_wrong

MAX_OUTPUT = 10_000

MakeApp = Callable[..., Path]


@pytest.fixture
def make_app(tmp_path: Path) -> MakeApp:
    """Return a function that writes app_types.py, and returns the job directory.

    The file has the standard test classes, followed by the lines that the function is given.
    """

    def make(*lines: str) -> Path:
        sys.modules.pop("app_types", None)
        (tmp_path / "app_types.py").write_text(TYPES + "\n" + "\n".join(lines) + "\n")
        return tmp_path

    return make


def load_validator(directory: Path) -> OutputValidator:
    return OutputValidator.load(directory, ["app_types"], MAX_OUTPUT)


def encoded_output(directory: Path, value: Any) -> bytes:
    """Return an ``Output(value)`` of the app in *directory*, encoded as a slave would write it."""
    load_user_rules(directory)
    from importlib import import_module

    sys.path.insert(0, str(directory))
    return encode(import_module("app_types").Output(value))


# ---------------------------------------------------------------- applying the rules


def test_default_rules_accept_declared_types_and_equal_values(make_app: MakeApp) -> None:
    directory = make_app()
    validator = load_validator(directory)
    valid = encoded_output(directory, {1, 8})
    assert not validator.refusal(valid) and not validator.refusal(encode([1, 2.0, "three"]))
    foreign = valid.replace(b"app_types", b"app_typos")
    assert "app_typos.Output" in validator.refusal(foreign)
    assert "not a pickle" in validator.refusal(b"garbage")
    assert "limit" in validator.refusal(encode("x" * MAX_OUTPUT)) or validator.refusal(
        encode("x" * 20_000)
    )
    assert "at most 10000 may be read" in validator.refusal(encode("x" * MAX_OUTPUT))
    assert validator.same(encode({"a": 1, "b": 2}), encode({"b": 2, "a": 1}))
    assert not validator.same(encode(1), encode(1.0))
    assert not validator.same(encode(1), b"garbage")


def test_rejection_by_validate_says_why(make_app: MakeApp) -> None:
    directory = make_app(
        "def validate(output):",
        "    if output.value == 'none': return None",
        "    if output.value == 'exit': raise SystemExit('out')",
        "    return 0 <= output.value < 50",
    )
    validator = load_validator(directory)
    # The number of the last line of app_types.py, in which the comparison with 0 fails.
    line = TYPES.count("\n") + 5
    assert not validator.refusal(encoded_output(directory, 7))
    reasons = {
        value: validator.refusal(encoded_output(directory, value))
        for value in (50, "x", "none", "exit")
    }
    assert reasons == {
        50: "validate in app_types.py says that it is not valid",
        "x": "validate in app_types.py raised TypeError: '<=' not supported between instances of "
        f"'int' and 'str' (app_types.py, line {line})",
        "none": "validate in app_types.py returned None; it must return True for what is valid",
        "exit": f"validate in app_types.py raised SystemExit: out (app_types.py, line {line - 1})",
    }
    assert "not a pickle" in validator.refusal(b"garbage"), "the loader is asked first"


def test_custom_compare_decides_agreement(
    make_app: MakeApp, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = make_app(
        "def compare(a, b):",
        "    if a.value == 0: raise ValueError('two\\nlines')",
        "    return a.value % 10 == b.value % 10",
    )
    validator = load_validator(directory)
    zero, seven, seventeen = (encoded_output(directory, value) for value in (0, 7, 17))
    assert validator.same(seven, seventeen) and not validator.same(seven, zero)
    assert validator.same(zero, zero), "equal to the byte: nobody is asked"
    for _ in range(3):
        assert not validator.same(zero, seven)
    warning = "pyboinc: compare in app_types.py raised ValueError: two (app_types.py, line "
    assert capsys.readouterr().err.count(warning) == 1
    assert not validator.same(seven, b"garbage")


@pytest.mark.parametrize(
    ("line", "close_values_agree", "reordered_dicts_agree"),
    [
        ("from pyboinc import close_to; compare = close_to(1e-6)", True, True),
        ("import pyboinc; compare = pyboinc.close_to(absolute=1.0)", True, True),
        ("from pyboinc import bitwise as compare", False, False),
        ("import pyboinc; compare = pyboinc.bitwise", False, False),
        ("compare = None", False, True),
    ],
)
def test_builtin_comparisons_can_be_selected(
    make_app: MakeApp, line: str, close_values_agree: bool, reordered_dicts_agree: bool
) -> None:
    directory = make_app(line)
    validator = load_validator(directory)
    exact = encoded_output(directory, [1.0])
    close = encoded_output(directory, [1.0 + 1e-9])
    assert validator.same(exact, close) == close_values_agree
    in_order = {"a": 1, "b": 2}
    reordered = {"b": 2, "a": 1}
    assert (
        validator.same(encoded_output(directory, in_order), encoded_output(directory, reordered))
        == reordered_dicts_agree
    )


# ---------------------------------------------------------------- mistakes in the rules

MISTAKES = {
    "two arguments": (
        ["def validate(output, limit):", "    return True"],
        1,
        r"validate\(output, limit\) cannot be called as validate\(output\): missing .*'limit'",
    ),
    "one argument": (
        ["", "def compare(a):", "    return True"],
        2,
        r"compare\(a\) cannot be called as compare\(a, b\): too many positional arguments",
    ),
    "a number": (["compare = 1e-9"], 1, r"compare is 1e-09; define a function compare\(a, b\), or"),
    "a word": (["validate = 'yes'"], 1, r"validate is 'yes'; define a function validate\(output\)"),
    "not called": (
        ["from pyboinc import close_to", "compare = close_to"],
        2,
        r"call it: compare = close_to\(relative=1e-9\)",
    ),
    "async": (["async def validate(output):", "    return True"], 1, "validate would do nothing"),
    "yield": (["def compare(a, b):", "    yield True"], 1, "compare would do nothing"),
}
"""By name: the lines of app_types.py, which of them is reported, and the expected message."""


@pytest.mark.parametrize("mistake", MISTAKES)
def test_invalid_rule_error_names_file_and_line(make_app: MakeApp, mistake: str) -> None:
    lines, line_offset, message = MISTAKES[mistake]
    directory = make_app(*lines)
    number = TYPES.count("\n") + 1 + line_offset
    with pytest.raises(ConfigurationError, match=rf"app_types.py, line {number}: .*{message}"):
        load_user_rules(directory)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("import no_such_module", "ModuleNotFoundError: No module named 'no_such_module'"),
        ("raise SystemExit(3)", "SystemExit: 3"),
    ],
)
def test_rules_require_importable_app_types(make_app: MakeApp, line: str, message: str) -> None:
    with pytest.raises(
        ConfigurationError, match=rf"validate or compare, .*{message}.*install what"
    ):
        load_user_rules(make_app("def validate(output): return True", line))
    assert load_user_rules(make_app(line)) == UserRules()


def test_app_types_without_rules_is_not_imported(make_app: MakeApp, tmp_path: Path) -> None:
    assert (
        load_user_rules(
            make_app("class Mine:", "    def validate(self): ...", "def f(compare): ...")
        )
        == UserRules()
    )
    assert "app_types" not in sys.modules
    assert load_user_rules(tmp_path / "elsewhere") == UserRules()
    (tmp_path / "rules.py").write_text("def validate(output): return True\n")
    for line in ("from rules import validate", "from rules import *"):
        assert load_user_rules(make_app(line)).validate is not None
        sys.modules.pop("rules")
    assert load_user_rules(make_app("if True:", "    validate = bool")).validate is bool
    with pytest.raises(ConfigurationError, match="cannot be read"):
        load_user_rules(make_app("def validate(output:"))


def test_invalid_rule_is_reported_before_jobs_are_created(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job", {"app_types.py": TYPES + "compare = 1e-9\n"})
    run = workdir.run()
    assert (run.code, run.stdout) == (2, ""), run
    assert f"app_types.py, line {TYPES.count(chr(10)) + 1}: compare is 1e-09; define" in run.stderr
    assert "Traceback" not in run.stderr
    assert not (workdir / "pyboinc_checkpoint").exists()
    (workdir / "app_types.py").write_text(TYPES)
    run = workdir.run()
    assert (run.code, run.stdout) == (0, "The answer is 14\n"), run


# ---------------------------------------------------------------- in a separate process


@pytest.fixture
def make_isolated_validator(make_app: MakeApp) -> Callable[..., IsolatedValidator]:
    """Return a function that creates an `IsolatedValidator` for some lines of app_types.py."""

    def make(*lines: str) -> IsolatedValidator:
        directory = make_app(*lines)
        classes = UserClasses(directory)
        classes.add(["app_types"])
        validator = IsolatedValidator(directory, classes, MAX_OUTPUT)
        validator.add({"app_types"})
        return validator

    return make


MISBEHAVING_VALIDATE = """
def validate(output):
    import os, signal, sys, time
    print("to stdout"); print("to stderr", file=sys.stderr); open(0, closefd=False).read()
    match output:
        case "exit": os._exit(0)
        case "abort": os.abort()
        case "hang": time.sleep(3600)
        case "deaf": signal.pthread_sigmask(signal.SIG_BLOCK, range(1, 32)); time.sleep(3600)
        case "close": os.closerange(0, 10_000); time.sleep(3600)
        case "deep": return validate(output)
        case "module": raise KeyError(output)
    return output == "good"
"""


def test_misbehaving_validate_does_not_harm_server(
    make_isolated_validator: Callable[..., IsolatedValidator], monkeypatch: pytest.MonkeyPatch
) -> None:
    validator = make_isolated_validator(MISBEHAVING_VALIDATE)
    for behaviour in ("exit", "abort", "close"):
        assert validator.refusal(encode(behaviour)) == "validate in app_types.py ended its process"
        assert validator.refusal(encode("good")) is None
    assert "RecursionError" in validator.refusal(encode("deep"))
    assert "raised KeyError: 'module' (app_types.py, line" in validator.refusal(encode("module"))
    assert validator.refusal(encode("bad")) == "validate in app_types.py says that it is not valid"
    monkeypatch.setattr(isolated_validator, "MAX_VERDICT_SECONDS", 0.2)
    for behaviour in ("hang", "deaf"):
        assert (
            validator.refusal(encode(behaviour))
            == "validate in app_types.py took longer than 0.2 s"
        )
    monkeypatch.setattr(isolated_validator, "MAX_VERDICT_SECONDS", 60.0)
    assert validator.refusal(encode("good")) is None


def test_subprocesses_of_validate_end_with_it(
    make_isolated_validator: Callable[..., IsolatedValidator], tmp_path: Path
) -> None:
    """The subprocess holds a pipe open, so the pipe becomes readable (at EOF) when it ends."""
    os.mkfifo(pipe := tmp_path / "pipe")
    validator = make_isolated_validator(
        "def validate(output):",
        "    import os, subprocess",
        f"    subprocess.Popen(['sleep', '600'], stdout=os.open({str(pipe)!r}, os.O_RDWR))",
        "    os._exit(0)",
    )
    with open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as reader:
        assert validator.refusal(encode("x")) == "validate in app_types.py ended its process"
        assert select.select([reader], [], [], TIMEOUT)[0], "nobody has the pipe any more"


def test_misbehaving_compare_does_not_harm_server(
    make_isolated_validator: Callable[..., IsolatedValidator], capsys: pytest.CaptureFixture[str]
) -> None:
    validator = make_isolated_validator(
        "def compare(a, b):", "    if a == 'exit': __import__('os')._exit(0)", "    return 1"
    )
    assert validator.same(encode("x"), encode("y"))
    assert not validator.same(encode("exit"), encode("y"))
    assert "compare in app_types.py ended its process; the out" in capsys.readouterr().err
    assert validator.same(encode("exit"), encode("exit"))
    big = encode("x" * 9_000)
    assert validator.same(big, encode("y" * 9_000))
    assert validator.refusal(big) is None


@pytest.mark.parametrize(
    "lines",
    [
        (),
        ("import pyboinc; compare = pyboinc.bitwise",),
        ("import pyboinc; compare = pyboinc.close_to(1e-6)",),
    ],
)
def test_builtin_rules_run_without_fork(
    make_isolated_validator: Callable[..., IsolatedValidator],
    lines: tuple[str, ...],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """PyBOINC's own rules need no isolation.  Any use of ``call_in_fork`` would fail here."""
    validator = make_isolated_validator(*lines)
    monkeypatch.setattr(isolated_validator, "call_in_fork", None)
    assert validator.refusal(encode(1.0)) is None
    close_values_agree = "close_to" in str(lines)
    assert validator.same(encode(1.0), encode(1.0 + 1e-9)) == close_values_agree
    assert validator.same(encode({"a": 1, "b": 2}), encode({"b": 2, "a": 1})) == (
        "bitwise" not in str(lines)
    )
    assert validator.refusal(b"garbage")


def test_isolated_validator_accepts_classes_of_added_modules(
    make_isolated_validator: Callable[..., IsolatedValidator], tmp_path: Path
) -> None:
    """A handler may submit a job for another slave, whose classes must then be allowed too."""
    (tmp_path / "later.py").write_text("class Later:\n    value = 3\n")
    validator = make_isolated_validator("def validate(output): return output.value == 3")
    # A pickled instance of later.Later.
    data = b"\x80\x04\x95\x11\x00\x00\x00\x00\x00\x00\x00\x8c\x05later\x8c\x05Later\x93)\x81."
    assert "later.Later" in validator.refusal(data)
    validator.classes.add(["later"])
    validator.add({"later"})
    assert validator.refusal(data) is None


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("import no_such_module", "app_types.py defines .*No module named 'no_such_module'"),
    ],
)
def test_unimportable_rules_raise_instead_of_rejecting_the_output(
    make_isolated_validator: Callable[..., IsolatedValidator], line: str, message: str
) -> None:
    validator = make_isolated_validator("def validate(output): return True", line)
    with pytest.raises(ConfigurationError, match=message):
        validator.refusal(encode(1))


# ---------------------------------------------------------------- in the emulator

JOBS = 8
VALIDATE_IN_RANGE = "\ndef validate(output):\n    return 0 <= output.value <= 49\n"


def instance_states(workdir: Workdir) -> dict[tuple[int, int], tuple[int, int]]:
    """Return (outcome, validate state) of each instance that was sent, by (job, instance)."""
    rows = workdir.select(
        "select w.sequence, r.instance, r.outcome, r.validate_state from result r join workunit w "
        "on w.id = r.workunit where r.host is not null"
    )
    return {(row[0], row[1]): (row[2], row[3]) for row in rows}  # type: ignore[misc]  # numbers


def test_out_of_range_output_is_validate_error(tmp_path: Path) -> None:
    """The faults depend only on the seed, so the test can predict which outputs are made wrong."""
    workdir = Workdir(tmp_path / "job", {"app_types.py": TYPES + VALIDATE_IN_RANGE}, calls=JOBS)
    plan = FaultPlan(0.0, {FaultKind.WRONG: 0.4}, 5)
    run = workdir.run("--fault=wrong=0.4", "--seed=5")
    expected: dict[tuple[int, int], tuple[int, int]] = {}
    total = 0
    for job in range(JOBS):
        for instance in range(100):
            value = SimpleNamespace(value=job**2)
            if plan.draw(job, instance):
                value = make_wrong(value, plan.salt(job, instance))
            valid = 0 <= value.value <= 49
            verdict = (Outcome.SUCCESS, ValidateState.VALID)
            refused = (Outcome.VALIDATE_ERROR, ValidateState.INVALID)
            expected[job, instance] = verdict if valid else refused
            if valid:
                total += value.value
                break
    assert instance_states(workdir) == {key: (int(a), int(b)) for key, (a, b) in expected.items()}
    assert len(expected) > JOBS, "something was wrong, and out of range"
    assert (run.stdout, run.code) == (f"The answer is {total}\n", 0), run
    workdir.check()


NOISY_SLAVE = SLAVE.replace(
    "** 2", "** 2 * (1 + 1e-12 * (int.from_bytes(os.urandom(3), 'big') + 1))"
)
NOISY_FILES = {
    "app_slave.py": "import os\n" + NOISY_SLAVE,
    "app_types.py": "from pyboinc import close_to\n" + TYPES + "\ncompare = close_to(1e-4)\n",
}


def test_tolerance_accepts_noise_but_not_wrong_values(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job", NOISY_FILES, calls=JOBS)
    # Find a seed for which exactly two jobs have one wrong output each.
    for seed in range(100):
        plan = FaultPlan(0.0, {FaultKind.WRONG: 0.1}, seed)
        wrong_jobs = [n for n in range(JOBS) for i in range(2) if plan.draw(n, i)]
        if len(wrong_jobs) == len(set(wrong_jobs)) == 2 and not any(
            plan.draw(n, 2) for n in wrong_jobs
        ):
            break
    run = workdir.run("--fault=wrong=0.1", f"--seed={seed}", "--quorum=2")
    assert run.code == 0, run
    answer = float(run.stdout.split()[-1])
    assert math.isclose(answer, sum(n**2 for n in range(JOBS)), rel_tol=1e-4)
    states = instance_states(workdir)
    assert len(states) == 2 * JOBS + len(wrong_jobs), "no retry but for what was wrong"
    for key, (outcome, verdict) in states.items():
        expected = (
            Outcome.SUCCESS,
            ValidateState.INVALID if plan.draw(*key) else ValidateState.VALID,
        )
        assert (outcome, verdict) == expected, key
    workdir.check()


def test_without_a_tolerance_noise_never_agrees(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job", {**NOISY_FILES, "app_types.py": TYPES}, calls=2)
    run = workdir.run("--quorum=2", "--max-errors=1")
    assert run.code == 1
    assert "1 x its outputs differ from computer to computer: random numbers" in run.stderr, run
    assert "first error: its outputs differ" in run.stderr, run


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("raise ValueError('no energy is %s' % output.value)", r"raised ValueError: no energy is"),
        ("__import__('os').abort()", "ended its process"),
    ],
)
def test_failure_shows_reason_from_validate(tmp_path: Path, line: str, message: str) -> None:
    types = TYPES + f"\ndef validate(output):\n    {line}\n"
    workdir = Workdir(tmp_path / "job", {"app_types.py": types}, calls=2)
    run = workdir.run("--max-errors=1")
    assert run.code == 1, run
    assert f"its output is not valid: validate in app_types.py {message}" in run.stderr
    assert "2 of 2 jobs can not be done" in run.stderr
    assert set(instance_states(workdir).values()) == {
        (Outcome.VALIDATE_ERROR, ValidateState.INVALID)
    }
    workdir.check()


def test_simulation_applies_same_rules(tmp_path: Path, pyboinc_simulate: Any, seed: int) -> None:
    workdir = Workdir(
        tmp_path / "job", {"app_types.py": TYPES + VALIDATE_IN_RANGE.replace("49", "16")}, calls=5
    )
    program = workdir / "app_master.py"
    simulated = pyboinc_simulate(
        program, seed=seed, fault={"wrong": 0.3}, quorum=2, hosts=20, select="faults"
    )
    assert simulated.stdout == "The answer is 30\n"


def test_hanging_validator_ends_when_the_master_is_killed(tmp_path: Path) -> None:
    types = TYPES + "\ndef validate(output):\n    open('%s', 'w').close()\n    while True: pass\n"
    workdir = Workdir(tmp_path / "job", {"app_types.py": types % (tmp_path / "job/pipe")}, calls=1)
    workdir.mkfifo("pipe")
    master = workdir.start()
    (workdir / "pipe").read_text()  # blocks until validate has started; validate then loops forever
    master.kill()
    master.communicate()
    workdir.wait_for_processes()


def test_interrupted_master_does_not_wait_for_verdict(tmp_path: Path) -> None:
    """Ctrl-C during ``validate`` ends the master, and the output does not count as invalid."""
    types = TYPES + "\ndef validate(output):\n    open('%s', 'w').close()\n    while True: pass\n"
    workdir = Workdir(tmp_path / "job", {"app_types.py": types % (tmp_path / "job/pipe")}, calls=1)
    workdir.mkfifo("pipe")
    master = workdir.start()
    (workdir / "pipe").read_text()
    master.send_signal(signal.SIGINT)
    master.communicate()
    workdir.wait_for_processes()
    with closing(Store(workdir / ".pyboinc/local/project.sqlite", read_only=True)) as store:
        assert store.tally(1) == Tally(1), "a job, and no retry"


def test_outputs_of_moved_class_are_readable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The output names the module that the class was in, which now imports it from another."""
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "first_home.py").write_text("class Output:\n    pass\n")
    data = encode(importlib.import_module("first_home").Output(), "an output")
    (tmp_path / "first_home.py").rename(tmp_path / "next_home.py")
    (tmp_path / "first_home.py").write_text("from next_home import *\n")
    monkeypatch.delitem(sys.modules, "first_home")
    importlib.invalidate_caches()
    classes = UserClasses(tmp_path)
    classes.add(["first_home", "next_home"])
    assert type(classes.decode(data)).__module__ == "next_home"


@pytest.mark.parametrize("failing", ["posix.listdir", "pathlib.Path.read_bytes"])
def test_disk_error_during_import_does_not_invalidate_output(
    failing: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "shapes.py").write_text("class Output:\n    pass\n")
    classes = UserClasses(tmp_path)
    classes.add(["shapes"])
    monkeypatch.syspath_prepend(tmp_path)
    data = encode(importlib.import_module("shapes").Output(), "an output")
    del sys.modules["shapes"]
    importlib.invalidate_caches()
    with monkeypatch.context() as patch:
        # Both replacements fail with EINVAL.  The one for the import system is a C function, so
        # that the innermost frame of the traceback still belongs to importlib.
        readlink = inspect.unwrap(posix.readlink)  # the imitation of macOS wraps it
        patch.setattr(failing, readlink if "posix" in failing else lambda path: readlink("/"))
        with pytest.raises(JobDirectoryError, match="cannot read"):
            classes.decode(data)
    assert type(classes.decode(data)).__name__ == "Output"
    del sys.modules["shapes"]


@pytest.mark.linux  # elsewhere, validators are not forked
def test_output_printed_around_validation_appears_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The forked process must neither repeat the program's buffered text nor lose its own."""

    def answer() -> list[str]:
        sys.stdout.write("during ")
        return ["valid"]

    with open(tmp_path / "stdout", "w") as file, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", file)
        file.write("before ")
        assert call_in_fork(answer, TIMEOUT) == "valid"
    assert (tmp_path / "stdout").read_text() == "before during "
