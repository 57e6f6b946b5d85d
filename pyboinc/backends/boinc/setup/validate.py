"""Judges outputs for a project's validator: is an output valid, and do two outputs agree?

    python -m pyboinc.backends.boinc.setup.validate PATH...
    python -m pyboinc.backends.boinc.setup.validate --compare PATH... PATH...
    python -m pyboinc.backends.boinc.setup.validate --check JOB_DIRECTORY

``bin/pyboinc_validate`` and ``bin/pyboinc_compare`` call it for each result.  They only know the
paths of outputs.  The name of an output contains the number of its batch, and
``pyboinc/batches/<batch>`` names the job directory.  The rules are in
:mod:`pyboinc.app.output_rules`.  Nothing is unpickled, but the author's own functions ``validate``
and ``compare`` run here, as the user who runs the project's daemons.

The exit status is 0 for yes and 20 for no.  A host is not blamed if its output can not be judged:

* If the job was given up, or its batch is over, the answer is yes, even if BOINC's file deleter has
  removed the output.  The output came too late to be delivered, but the host did its work.
* If the rules can not be loaded, because the job directory is missing or its ``app_types.py`` is
  broken, a single output is valid, because the master checks it again.  Two outputs that differ are
  compared later (3), and meanwhile BOINC sends the job to another host.
* If the project itself is broken (4, or Python's exit status after an error), the script waits.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path

from pyboinc import disk
from pyboinc.app.output_rules import Rules
from pyboinc.backends.boinc.workunit_names import registered_directory
from pyboinc.errors import BackendError, PyboincError, RejectedResult
from pyboinc.jobdir.run_record import RunRecord, parse_record
from pyboinc.log import say
from pyboinc.printed import shell_quote
from pyboinc.worker.isolated_validator import NoAnswer, call_in_fork

YES, LATER, BROKEN, NO = 0, 3, 4, 20
"""The exit statuses."""

TIMEOUT_SECONDS = 60.0
"""How long the author's functions may take.  After that, the output is not valid."""

MAX_OUTPUT_BYTES = 64_000_000
"""The usual limit for outputs.  If the project has accepted a larger output, that is read, too."""

_LOADED_LINE = "loaded"
"""The first line that the child process writes after it has loaded the rules."""

_UNKNOWN_PREFIX = "unknown: "
"""Stands in the verdict's place if a module is missing on this computer."""

_OUTPUT_NAME = re.compile(r"pyb_([0-9]{1,18})_[0-9_]+_r[0-9]+_[0-9]+")


class RulesUnavailable(Exception):
    """The rules of a batch can not be loaded."""


class MissingOutput(RejectedResult):
    """No output was uploaded, or BOINC's file deleter has removed it."""


class BrokenProject(Exception):
    """Something is wrong with the project itself."""


def main(arguments: Sequence[str]) -> int:
    """Judge outputs, and return the exit status.  A line on stderr tells why it is not 0."""
    if arguments and arguments[0] == "--check":
        return _check_rules(Path(*arguments[1:]))
    compare = list(arguments[:1]) == ["--compare"]
    paths = [Path(path) for path in (arguments[1:] if compare else arguments)]
    half = len(paths) // 2 if compare else len(paths)
    if not paths or (compare and len(paths) % 2):
        say("usage: python -m pyboinc.backends.boinc.setup.validate [--compare] PATH...")
        return BROKEN
    sys.dont_write_bytecode = True  # the job directory belongs to another user
    name = paths[0].name
    try:
        refusal = _find_refusal(paths[:half], paths[half:])
    except RulesUnavailable as error:
        say(f"pyboinc: {name} is {'compared later' if compare else 'not looked at'}: {error}")
        return LATER if compare else YES
    except BrokenProject as error:
        say(f"pyboinc: {name} can not be judged: {error}")
        return BROKEN
    if refusal:
        say(f"pyboinc: {name} {refusal}")
    return NO if refusal else YES


def _check_rules(directory: Path) -> int:
    """Print an error message if the rules or the classes in a job directory can't be loaded."""
    sys.dont_write_bytecode = True
    try:
        modules = _read_record(directory).modules
    except (OSError, PyboincError):
        modules = ["app_types"]  # no master has begun there yet
    try:
        _judge_in_child(
            lambda: Rules.load(directory, modules, MAX_OUTPUT_BYTES),
            lambda rules: rules.missing(True),
        )
    except RulesUnavailable as error:
        print(error)
        return NO
    return YES


def _find_refusal(paths: Sequence[Path], compared_paths: Sequence[Path]) -> str | None:
    """Return why the outputs at *paths* are not valid, or differ from those at *compared_paths*."""
    outputs = []
    for path in (*paths, *compared_paths):
        try:
            outputs.append(_read_output(path))
        except RejectedResult as refusal:
            if isinstance(refusal, MissingOutput) and _is_given_up(path.name):
                return None
            return f"is not valid: {path.name}: {refusal}"
    first, second = outputs[: len(paths)], outputs[len(paths) :]
    match = _OUTPUT_NAME.fullmatch(paths[0].name)
    if match is None or first == second:
        return None
    batch = match[1]
    directory = _job_directory(batch)
    modules = None if directory is None else _read_modules(directory, batch)
    if directory is None or modules is None:
        return None  # the batch is over

    def judge(rules: Rules) -> str:
        if second:
            agree = all(map(rules.same, first, second))
            return "" if agree else f"does not agree with {compared_paths[0].name}"
        fault = next(filter(None, map(rules.refusal, first)), "")
        return fault and f"is not valid: {fault}"

    max_bytes = max(MAX_OUTPUT_BYTES, *map(len, outputs))
    return _judge_in_child(lambda: Rules.load(directory, modules, max_bytes), judge) or None


def _is_given_up(name: str) -> bool:
    """Return whether the job of the output *name* was given up, and its outputs deleted."""
    # These modules are rarely needed here, and slow to import.
    from pyboinc.backends.boinc.database import Database
    from pyboinc.backends.boinc.project_config import Project

    match = _OUTPUT_NAME.fullmatch(name)
    if match is None:
        return False
    if _job_directory(match[1]) is None:
        return True
    workunit = name.rpartition("_r")[0].rpartition("_")[0]
    try:
        with closing(Database(Project(_project_folder(), "pyboinc").login, timeout=0)) as database:
            rows = database.select("select error_mask from workunit where name=%s", workunit)
    except BackendError as error:
        raise RulesUnavailable(str(error)) from None
    return not rows or rows[0][0] != 0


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
    """Return the content of an uploaded file; raise :class:`RejectedResult` if it is no file."""
    try:
        return disk.read_bounded(path, max(MAX_OUTPUT_BYTES, os.lstat(path).st_size))
    except FileNotFoundError:
        if path.parent.parent.is_dir():  # BOINC makes path.parent itself when it needs it
            raise MissingOutput("there is no such file") from None
        raise BrokenProject(f"{path.parent.parent} is not there") from None
    except RejectedResult as refusal:
        if isinstance(refusal.__cause__, PermissionError):
            raise BrokenProject(str(refusal)) from None
        raise
    except OSError as error:
        raise BrokenProject(str(error)) from None


def _read_modules(directory: Path, batch: str) -> Sequence[str] | None:
    """Return the modules of a batch, or None if its job directory has begun another batch."""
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


def _judge_in_child(load: Callable[[], Rules], judge: Callable[[Rules], str]) -> str:
    """Load the rules and judge by them, in a process that the author's code may end.

    If that happens after the rules were loaded, the output is not valid.  Otherwise
    :class:`RulesUnavailable` is raised.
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
