"""Explains why calls behave differently in the sandbox than in the user's program.

A pair of *trials* is a sandboxed run (``remote``) and a run in a fork of the program (``local``).

Confirmed causes, such as a hard-coded absolute path, are listed before the difference itself.
Possible causes are listed after it, and only if no path or variable explains the difference.
"""

from __future__ import annotations

import io
import os
from collections.abc import Iterable, Iterator

from pyboinc import system
from pyboinc.executor.paths_in_text import paths_in
from pyboinc.executor.remote.packing.data_files import describe_withheld
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.program.remote_function import RemoteFunction
from pyboinc.executor.remote.program.unsendable_objects import explain_unsendable
from pyboinc.executor.remote.results.host_reports import HostReports
from pyboinc.executor.remote.trials import trial_files
from pyboinc.executor.remote.trials.comparison import TriedCalls
from pyboinc.executor.remote.trials.launcher import TrialPair
from pyboinc.executor.variable_pickler import encode_users_path
from pyboinc.slave.calls.observers.shared_directories import PATH_ADVICE
from pyboinc.slave.calls.state_checks import shown_name
from pyboinc.slave.file_report import FileReport
from pyboinc.slave.remedies import without_advice
from pyboinc.utils.credentials import redact
from pyboinc.utils.messages.formatting import excerpt_line, printable_line, shorten_list

_VARIABLE_ADVICE = "create it in the pool's initializer, or outside the `if __name__` block"
_MAX_PATHS_SHOWN = 20

_SUBPROCESS_ADVICE = (
    "It starts a program or copies the environment, and hosts may lack what that needs: name "
    "its variables with send_env=[...], its hidden files with include=[...], and any further "
    "programs with programs=[...]"
)
_UNOBSERVED_FILES_ADVICE = (
    "This system cannot see which files C code or a subprocess opens: name any that it "
    "needs with include=[...]"
)
_OPEN_FILE = (
    "{place} is an open file, which cannot be sent to hosts; open the file in a "
    "`with` block inside {function}(){mode}"
)
_UNSENT_FILES = (
    "a host begins without your {files}; if calls continue such files, name them with include=[...]"
)


def explain_problem(
    archive: FunctionArchive, tried: TriedCalls, reports: HostReports, others: Iterable[str]
) -> str:
    """Return the error text for a failed comparison.  *others* are further possible causes."""
    trials, problem, *_ = tried.comparison
    function = archive.function
    if confirmed := [*_absolute_paths(function, trials), *_missing_variables(function, trials)]:
        return "\n".join([*confirmed, without_advice(str(problem))])
    if refusal := trials.describe_refusal():
        return refusal

    withheld = archive.needs.select_data(archive.requirements.paths).withheld
    missing = [describe_withheld(function, withheld)] if withheld else []
    unsendable = explain_unsendable(function.unsent_values(), _VARIABLE_ADVICE)
    causes = filter(None, [*_causes_in_files(archive, tried, reports), unsendable, *others])
    lines = [*missing, str(problem), *(f"A possible cause: {cause}" for cause in causes)]
    return "\n".join([*lines, *_subprocess_hints(archive, trials)])


def _subprocess_hints(archive: FunctionArchive, trials: TrialPair) -> list[str]:
    """Return advice for failures that may originate in a subprocess or in C code."""
    lines = []
    if archive.requirements.starts_program:
        if printed := trials.remote.output.report(0).stderr.strip():
            last_line = excerpt_line(redact(printed.splitlines()[-1]))
            lines.append(f"There, its stderr ends with: {last_line}")
        lines.append(_SUBPROCESS_ADVICE)
    if not system.CAN_WATCH_FILES and trials.remote.output.exceptions:
        lines.append(_UNOBSERVED_FILES_ADVICE)
    return lines


def _absolute_paths(function: RemoteFunction, trials: TrialPair) -> Iterator[str]:
    if paths := blocked_paths(function, trials):
        shown = printable_line(shorten_list(sorted(paths), _MAX_PATHS_SHOWN))
        noun = "path" if len(paths) == 1 else "paths"
        yield (
            f"{function.name}() spells out the {noun} {shown}, which hosts do not have; "
            f"{PATH_ADVICE}"
        )


def blocked_paths(function: RemoteFunction, trials: TrialPair) -> set[str]:
    """Return the function's hard-coded absolute paths, if the sandbox blocked any of them."""
    used = trial_files.paths_used(function, trials.local)
    hidden = [path for path in trials.remote.hidden_paths if {path, os.path.realpath(path)} & used]
    if not hidden:
        return set()
    # The sandboxed call stopped at the first blocked path.  To report all of them at once, look for
    # string literals that the local trial used as paths.
    literals = {
        path
        for text in function.string_constants()
        for path in (text, *paths_in(text))
        if os.path.isabs(path) and encode_users_path(path, function.program.job_directory)
    }
    paths = {prefix for prefix in literals if any(path.startswith(prefix) for path in used)}
    return paths | {path for path in hidden if not path.startswith(tuple(paths))}


def _missing_variables(function: RemoteFunction, trials: TrialPair) -> Iterator[str]:
    """Describe the variables that cannot be sent, and that a host's import does not replace."""
    for variable in sorted(function.unsent_variables):
        value = function.live.dependencies.variables[variable]
        label = f"the variable {shown_name(*variable)}"
        is_missing = not trials.has_same_type(".".join(variable))
        is_file = isinstance(value, io.IOBase) and not value.closed
        if is_file and (is_missing or not trials.remote.output.exceptions):
            mode = ', with the mode "a" to add to it' if value.writable() else ""
            yield _OPEN_FILE.format(place=label, function=function.name, mode=mode)
        elif is_missing and (explanation := explain_unsendable({label: value}, _VARIABLE_ADVICE)):
            yield explanation


def _causes_in_files(
    archive: FunctionArchive, tried: TriedCalls, reports: HostReports
) -> Iterator[str]:
    calls = tried.calls
    trials = tried.comparison.trials
    report = FileReport.read(trials.remote.stderr)
    if missed := reports.describe_missed_files(archive.requirements, calls, report):
        yield f"it {missed}"
    if names := sorted(trial_files.replaced_unsent(archive, calls[0], trials)):
        yield _UNSENT_FILES.format(files=shorten_list(names))
