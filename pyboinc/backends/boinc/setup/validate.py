"""Validates and compares job outputs on behalf of a BOINC project's validator.

    python -m pyboinc.backends.boinc.setup.validate PATH...
    python -m pyboinc.backends.boinc.setup.validate --compare PATH... PATH...
    python -m pyboinc.backends.boinc.setup.validate --check JOB_DIRECTORY

``bin/pyboinc_validate`` and ``bin/pyboinc_compare`` run this module for each result, passing only
the paths of the outputs.  An output's name contains its batch number, and the project's file
``pyboinc/batches/<batch>`` points to the job directory of the *master* (the user's program).  That
directory holds the *rules*: the user's ``validate`` and ``compare`` functions in ``app_types.py``.
They run as the user who runs the project's daemons.  Outputs are never unpickled.

The exit status is 0 to accept and 20 to reject.  A host is not blamed if validation is impossible:

* If the job was given up or its batch has ended, the result is accepted even if BOINC has already
  removed the output.  The output came too late to be delivered, but the host did its work.
* If the rules can not be loaded, because the job directory is missing or its ``app_types.py`` is
  broken, a single output is accepted, because the master checks it again.  Comparing two different
  outputs is postponed (status 3), and meanwhile BOINC sends the job to another host.
* If the project itself is broken (status 4, or a Python error), the calling script waits.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path

from pyboinc import disk
from pyboinc.app.output_rules import OutputValidator
from pyboinc.backends.boinc.workunit_names import registered_directory
from pyboinc.errors import BackendError, PyboincError, RejectedResult
from pyboinc.jobdir.run_record import RunRecord, parse_record
from pyboinc.log import say
from pyboinc.printed import shell_quote
from pyboinc.worker.isolated_validator import NoAnswer, call_in_fork

ACCEPT, RETRY_LATER, PROJECT_BROKEN, REJECT = 0, 3, 4, 20
"""The exit statuses."""

TIMEOUT_SECONDS = 60.0
"""How long the user's functions may run before the output is rejected."""

MAX_OUTPUT_BYTES = 64_000_000
"""The default size limit.  A larger output is still read if the project accepted the upload."""

_LOADED_LINE = "loaded"
"""The first line that the child process writes after it has loaded the rules."""

_UNKNOWN_PREFIX = "unknown: "
"""Marks the child's verdict as unreliable because a module is missing on this computer."""

_OUTPUT_NAME_PATTERN = re.compile(r"pyb_([0-9]{1,18})_[0-9_]+_r[0-9]+_[0-9]+")
"""Matches ``<workunit>_<instance>_r<random>_<file>``, and captures the batch number."""


class RulesUnavailable(Exception):
    """The rules of a batch can not be loaded."""


class MissingOutput(RejectedResult):
    """The output was never uploaded, or BOINC's file deleter removed it."""


class BrokenProject(Exception):
    """Something is wrong with the project itself."""


def main(arguments: Sequence[str]) -> int:
    """Validate or compare outputs and return the exit status, explaining any problem on stderr."""
    sys.dont_write_bytecode = True  # the job directory belongs to another user
    if arguments and arguments[0] == "--check":
        return _check_rules(Path(*arguments[1:]))
    if arguments and arguments[0] == "--compare":
        paths = [Path(argument) for argument in arguments[1:]]
        half = len(paths) // 2
        if paths and len(paths) % 2 == 0:
            return _judge_result(paths[:half], paths[half:])
    elif arguments:
        return _judge_result([Path(argument) for argument in arguments], [])
    say("usage: python -m pyboinc.backends.boinc.setup.validate [--compare] PATH...")
    return PROJECT_BROKEN


def _judge_result(paths: Sequence[Path], compared_paths: Sequence[Path]) -> int:
    """Return the exit status for a result's outputs, and say why unless they are accepted."""
    name = paths[0].name
    try:
        refusal = _find_refusal(paths, compared_paths)
    except RulesUnavailable as error:
        if compared_paths:
            say(f"pyboinc: {name} is compared later: {error}")
            return RETRY_LATER
        say(f"pyboinc: {name} is not looked at: {error}")
        return ACCEPT
    except BrokenProject as error:
        say(f"pyboinc: {name} can not be judged: {error}")
        return PROJECT_BROKEN
    if refusal:
        say(f"pyboinc: {name} {refusal}")
        return REJECT
    return ACCEPT


def _check_rules(directory: Path) -> int:
    """Print an error message if the rules or the classes in a job directory can't be loaded."""
    try:
        modules = _read_record(directory).modules
    except (OSError, PyboincError):
        modules = ["app_types"]  # no master has run in this directory yet
    try:
        _judge_in_child(
            lambda: OutputValidator.load(directory, modules, MAX_OUTPUT_BYTES),
            lambda rules: rules.missing(everything=True),
        )
    except RulesUnavailable as error:
        print(error)
        return REJECT
    return ACCEPT


def _find_refusal(paths: Sequence[Path], compared_paths: Sequence[Path]) -> str | None:
    """Return why *paths* are invalid or disagree with *compared_paths*; None to accept them."""
    outputs = []
    for path in (*paths, *compared_paths):
        try:
            outputs.append(_read_output(path))
        except RejectedResult as refusal:
            if isinstance(refusal, MissingOutput) and _is_given_up(path.name):
                return None
            return f"is not valid: {path.name}: {refusal}"
    first, second = outputs[: len(paths)], outputs[len(paths) :]
    match = _OUTPUT_NAME_PATTERN.fullmatch(paths[0].name)
    if match is None or first == second:  # not PyBOINC's output, or identical bytes
        return None
    batch = match[1]
    directory = _job_directory(batch)
    if directory is None:
        return None  # the batch is over
    modules = _read_modules(directory, batch)
    if modules is None:
        return None  # another batch has replaced it

    def judge(rules: OutputValidator) -> str:
        """Return the reason for rejecting, or "" to accept."""
        if second:
            agree = all(map(rules.same, first, second))
            return "" if agree else f"does not agree with {compared_paths[0].name}"
        for output in first:
            if reason := rules.refusal(output):
                return f"is not valid: {reason}"
        return ""

    max_bytes = max(MAX_OUTPUT_BYTES, *map(len, outputs))
    return (
        _judge_in_child(lambda: OutputValidator.load(directory, modules, max_bytes), judge) or None
    )


def _is_given_up(name: str) -> bool:
    """Return whether the job of the output *name* was given up, so that its outputs are deleted."""
    # These modules are rarely needed here, and slow to import.
    from pyboinc.backends.boinc.database import Database
    from pyboinc.backends.boinc.project import Project

    match = _OUTPUT_NAME_PATTERN.fullmatch(name)
    if match is None:
        return False
    if _job_directory(match[1]) is None:
        return True
    workunit, _instance, _random, _file = name.rsplit("_", 3)
    try:
        with closing(Database(Project(_project_folder(), "pyboinc").login, timeout=0)) as database:
            rows = database.select("select error_mask from workunit where name=%s", workunit)
    except BackendError as error:
        raise RulesUnavailable(str(error)) from None
    if not rows:
        return True  # the project has purged the workunit
    (error_mask,) = rows[0]
    return bool(error_mask)


def _project_folder() -> Path:
    return Path(os.environ.get("BOINC_PROJECT_DIR") or Path.cwd().parent)


def _job_directory(batch: str) -> Path | None:
    """Return the job directory of a batch, or None if the batch is over."""
    batches = _project_folder() / "pyboinc" / "batches"
    try:
        text = os.fsdecode((batches / batch).read_bytes())
    except FileNotFoundError:
        if batches.is_dir():
            return None
        setup = shell_quote("pyboinc", "setup", _project_folder())
        raise BrokenProject(f"{batches} is not there; {setup} makes it") from None
    except OSError as error:
        raise BrokenProject(f"the registration of batch {batch} can not be read: {error}") from None
    if not text:
        raise RulesUnavailable(f"{batches / batch} is empty; the batch's master writes it again")
    return registered_directory(text)


def _read_output(path: Path) -> bytes:
    """Read an uploaded file; raise :class:`RejectedResult` if it is missing or not a plain file."""
    try:
        return disk.read_bounded(path, max(MAX_OUTPUT_BYTES, os.lstat(path).st_size))
    except FileNotFoundError:
        if path.parent.parent.is_dir():  # BOINC creates path.parent only on demand
            raise MissingOutput("there is no such file") from None
        raise BrokenProject(f"{path.parent.parent} is not there") from None
    except RejectedResult as refusal:
        if isinstance(refusal.__cause__, PermissionError):
            raise BrokenProject(str(refusal)) from None
        raise
    except OSError as error:
        raise BrokenProject(str(error)) from None


def _read_modules(directory: Path, batch: str) -> Sequence[str] | None:
    """Return the user's modules for *batch*, or None if *directory* now holds another batch."""
    try:
        record = _read_record(directory)
    except (OSError, PyboincError) as error:
        raise RulesUnavailable(
            f"the job directory of batch {batch} can not be read: {error}"
        ) from None
    return record.modules if record.batch in (None, batch) else None


def _read_record(directory: Path) -> RunRecord:
    path = directory / ".pyboinc" / "run.json"
    return parse_record(path, path.read_bytes())


def _judge_in_child(
    load: Callable[[], OutputValidator], judge: Callable[[OutputValidator], str]
) -> str:
    """Return ``judge(load())``, run in a child process because the user's code may crash or hang.

    A crash or timeout in *judge* rejects the output; in *load* it raises :class:`RulesUnavailable`.
    """

    def load_and_judge() -> Iterator[str]:
        try:
            rules = load()
        except PyboincError as error:
            yield str(error).replace("\n", " ")
            return
        yield f"{_LOADED_LINE}\n"
        verdict = judge(rules)
        if verdict and (missing := rules.missing()):
            verdict = (
                f"{_UNKNOWN_PREFIX}{missing}; what it needs has to be installed for "
                f"{sys.executable}"
            )
        yield verdict

    try:
        answer = call_in_fork(load_and_judge, TIMEOUT_SECONDS)
    except NoAnswer as reason:
        if not reason.beginning:
            raise RulesUnavailable(
                "app_types.py ends the process that imports it, or never ends"
            ) from None
        return f"is not valid: app_types.py {reason}"
    first_line, _, verdict = answer.partition("\n")
    if first_line != _LOADED_LINE:
        raise RulesUnavailable(first_line)
    if verdict.startswith(_UNKNOWN_PREFIX):
        raise RulesUnavailable(verdict.removeprefix(_UNKNOWN_PREFIX))
    return verdict


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
