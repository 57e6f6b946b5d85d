"""Compares a program's behaviour in a simulated run with faults against a fault-free run.

Exit codes, standard output and written files are compared, and each difference is reported with a
likely cause.  Content that may legitimately differ is listed as not compared: logs, pictures, and
anything that varies even between two fault-free runs, such as times and random numbers.

Throughout this module, *expected* comes from the fault-free run, *actual* from the run with faults,
and *repeated* from a second fault-free run.
"""

from __future__ import annotations

import difflib
import math
import os
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from mimetypes import guess_type
from pathlib import Path
from typing import NamedTuple

from pyboinc.printed import excerpt, excerpt_line
from pyboinc.slave.files_left import LOG_FILE_NAME
from pyboinc_simulator.campaign.campaign import Run
from pyboinc_simulator.campaign.files_written import REMOVED, WrittenFile
from pyboinc_simulator.campaign.varying import LEFT_OUT, VaryingWords, is_left_out_entirely

MAX_LINES_SHOWN = 12

STDERR_LINES_SHOWN = 40

VARIES_WITHOUT_FAULTS = (
    "even without faults it does something else each time (the clock, random numbers without a "
    "seed, the order of a set?)"
)

_VARIES_REASON = "another thing in each run, also without faults (times, random numbers?)"

HANDLED_TWICE = (
    "a master that was killed is given all results again when it goes on, so what handlers append "
    "to a file is there twice, and so is what they add to a sum in one; write the file anew in "
    "each run, or when all is handled"
)

_ORDER_REASON = "results arrive in another order in each run; sort them if it matters"

_LEFT_OUT_NOTE = (
    f'where "{LEFT_OUT}" stands, it prints something else each time, also without faults'
)

_PRINTED_OUTPUT = "what it printed"

_NUMBER_PATTERN = re.compile(r"[-+]?(?:\d+\.?\d*|\.\d+)(?:e[-+]?\d+)?", re.IGNORECASE)

_ROUNDING_NOTE = (
    "only the last digits differ: a sum of fractions depends on the order in which results arrive; "
    "sort them before you add them up, or round what you print or write"
)

_USELESS_ADVICE_PATTERN = re.compile(
    r"^  replay: .*\n"
    r"| \(try it here: pyboinc replay .*?\)"
    r"|^.*: pyboinc rerun .*(\nand then: .*)?",
    re.MULTILINE,
)
"""Matches commands suggested on stderr that need the job directory, which a run deletes."""

_PICTURE_TYPES = ("image/", "application/pdf", "application/postscript")


@dataclass
class Comparison:
    """What was compared, what differs, and what was not compared, with the reasons.

    ``has_grown_file`` is true if a file has extra content, a sign that results were handled twice.
    ``is_unexplained`` is true if a printed or written value differs and no cause was identified.
    """

    differences: list[str] = field(default_factory=list)
    compared: list[str] = field(default_factory=list)
    not_compared: dict[str, str] = field(default_factory=dict)
    has_grown_file: bool = False
    is_unexplained: bool = False


def compare(fault_free: Run, run: Run, repeat_fault_free: Callable[[], Run]) -> Comparison:
    """Compare *run* with the fault-free run *fault_free*.

    *repeat_fault_free* performs a second fault-free run; it is called only if the output differs.
    """
    comparison = Comparison()
    expected, actual = fault_free.last_exit, run.last_exit
    if expected.exit_code != actual.exit_code:
        comparison.differences.append(
            f"it ended with {_exit_text(actual.exit_code)}, without faults with "
            f"{_exit_text(expected.exit_code)}; the end of its stderr:"
        )
        comparison.differences += _indented(excerpt(end_of_stderr(actual.stderr)).splitlines())
    is_same = expected.stdout == actual.stdout and fault_free.files == run.files
    repeated = fault_free if is_same else repeat_fault_free()
    _compare_files(comparison, fault_free, run, repeated)
    _compare_printed(comparison, expected.stdout, actual.stdout, repeated.last_exit.stdout)
    for name in _files_outside(run):
        comparison.not_compared[name] = (
            "not in the program's directory: each run writes this very file"
        )
    if comparison.has_grown_file and len(run.master_exits) > 1:
        comparison.differences.append(HANDLED_TWICE)
    if comparison.differences and run.changed_call:
        comparison.differences.append(run.changed_call)
    if comparison.has_grown_file or expected.exit_code != actual.exit_code:
        comparison.is_unexplained = False
    return comparison


# ---------------------------------------------------------------- standard output


def _compare_printed(comparison: Comparison, expected: str, actual: str, repeated: str) -> None:
    if expected == actual:
        if expected:
            comparison.compared.insert(0, _PRINTED_OUTPUT)
        return
    expected_lines, actual_lines = expected.splitlines(), actual.splitlines()
    varying = VaryingWords(expected_lines, repeated.splitlines(), ordered=True)
    expected_masked = varying.leave_out(expected_lines)
    actual_masked = varying.leave_out(actual_lines)
    # A match proves nothing if every line had words masked and no file was compared either.
    has_whole_line = any(line.strip() and LEFT_OUT not in line for line in expected_masked)
    is_conclusive = has_whole_line or bool(comparison.compared or comparison.differences)
    comparison.compared.insert(0, _PRINTED_OUTPUT)
    if is_conclusive and expected_masked == actual_masked:
        comparison.not_compared.update(_words_left_out(_PRINTED_OUTPUT, expected_masked))
        return
    differences = comparison.differences
    differences.append("it printed something else (- without faults, + with them):")
    if expected_masked == actual_masked:
        differences += [*_indented(_diff(expected_lines, actual_lines)), VARIES_WITHOUT_FAULTS]
        return
    differences += _indented(_diff(expected_masked, actual_masked))
    if Counter(expected_masked) == Counter(actual_masked):
        differences.append(f"the same lines in another order: {_ORDER_REASON}")
    elif _differ_in_last_digits(expected_masked, actual_masked):
        differences.append(_ROUNDING_NOTE)
    elif expected.count("\n") == actual.count("\n"):
        comparison.is_unexplained = True
    if expected != repeated:
        differences.append(_LEFT_OUT_NOTE)


def _differ_in_last_digits(expected_lines: list[str], actual_lines: list[str]) -> bool:
    """Return whether two texts differ only by rounding errors in their numbers."""
    expected, actual = "\n".join(expected_lines), "\n".join(actual_lines)
    if _NUMBER_PATTERN.sub("#", expected) != _NUMBER_PATTERN.sub("#", actual):
        return False
    pairs = zip(_NUMBER_PATTERN.findall(expected), _NUMBER_PATTERN.findall(actual), strict=True)
    return all(first == second or _is_close(first, second) for first, second in pairs)


def _is_close(first: str, second: str) -> bool:
    """Return whether two numbers are equal up to rounding.  Two integers never qualify."""
    if first.isdigit() and second.isdigit():
        return False
    return math.isclose(float(first), float(second), rel_tol=1e-9, abs_tol=1e-12)


def _words_left_out(where: str, lines: Iterable[str]) -> Iterator[tuple[str, str]]:
    """Yield a ``not_compared`` entry for the masked words in *lines*, if there are any."""
    example = next((line for line in lines if LEFT_OUT in line), None)
    if example is not None:
        yield f'"{LEFT_OUT}" in {where}, as in "{excerpt_line(example)}"', _VARIES_REASON


def _diff(expected: list[str], actual: list[str]) -> Iterator[str]:
    diff = difflib.unified_diff(expected, actual, n=1, lineterm="")
    lines = islice(diff, 2, None)  # without the two header lines
    for index, line in enumerate(lines):
        if index == MAX_LINES_SHOWN:
            yield "..."
            return
        yield excerpt(line)


# ---------------------------------------------------------------- written files


def _compare_files(comparison: Comparison, fault_free: Run, run: Run, repeated: Run) -> None:
    names_in_one_run_only = fault_free.files.keys() ^ repeated.files.keys()
    varying_names = {_folder_and_suffix(name) for name in names_in_one_run_only}
    for name in sorted({*fault_free.files, *run.files}):
        shown_name = excerpt_line(name)
        expected, actual = fault_free.files.get(name, REMOVED), run.files.get(name, REMOVED)
        if expected == actual:
            comparison.compared.append(shown_name)
        elif reason := _why_it_may_differ(name):
            comparison.not_compared[shown_name] = reason
        elif REMOVED not in (expected, actual):
            versions = _FileVersions(expected, actual, repeated.files.get(name, REMOVED))
            _compare_contents(comparison, shown_name, versions)
        elif _folder_and_suffix(name) in varying_names:
            comparison.not_compared[shown_name] = (
                "a name that is another one in each run, also without faults"
            )
        else:
            comparison.compared.append(shown_name)
            if expected == REMOVED:
                difference = f"there is a file {shown_name}, without faults there is none"
            else:
                difference = f"there is no file {shown_name}, without faults there is one"
            comparison.differences.append(difference)


def _folder_and_suffix(name: str) -> tuple[str, str]:
    """Return the folder and suffix, by which files with generated names are recognised."""
    return os.path.dirname(name), Path(name).suffix


def _why_it_may_differ(name: str) -> str | None:
    """Return why this kind of file may differ between runs, or None if it should match."""
    if LOG_FILE_NAME.search(name):
        return "a log tells what happened, and that is another thing in each run"
    if (guess_type(name)[0] or "").startswith(_PICTURE_TYPES):
        return "not the same picture as without faults; see yourself whether it shows the same"
    return None


class _FileVersions(NamedTuple):
    expected: WrittenFile
    actual: WrittenFile
    repeated: WrittenFile


def _compare_contents(comparison: Comparison, name: str, versions: _FileVersions) -> None:
    """Compare the differing versions of a file: by line if they are text, otherwise as bytes."""
    expected_lines, actual_lines, repeated_lines = map(_lines_of_text, versions)
    if expected_lines is None or actual_lines is None or repeated_lines is None:
        _compare_bytes(comparison, name, versions)
        return
    varying = VaryingWords(expected_lines, repeated_lines, ordered=False)
    expected_lines = varying.leave_out(expected_lines)
    actual_lines = varying.leave_out(actual_lines)
    missing = Counter(expected_lines) - Counter(actual_lines)
    added = Counter(actual_lines) - Counter(expected_lines)
    if missing or added:
        _add_line_differences(comparison, name, missing, added)
    elif all(map(is_left_out_entirely, expected_lines)):
        comparison.not_compared[name] = _VARIES_REASON
    else:
        comparison.compared.append(name)
        comparison.not_compared.update(_words_left_out(name, expected_lines))
        if expected_lines != actual_lines:
            comparison.not_compared[f"the order of lines in {name}"] = _ORDER_REASON


def _add_line_differences(
    comparison: Comparison, name: str, missing: Counter[str], added: Counter[str]
) -> None:
    comparison.compared.append(name)
    comparison.differences.append(
        f"the file {name} is another one (- without faults, + with them):"
    )
    comparison.differences += _indented([*_sample_lines("-", missing), *_sample_lines("+", added)])
    if _differ_in_last_digits(sorted(missing.elements()), sorted(added.elements())):
        comparison.differences.append(_ROUNDING_NOTE)
    elif missing.total() == added.total():
        comparison.is_unexplained = True
    if not missing:
        comparison.has_grown_file = True


def _compare_bytes(comparison: Comparison, name: str, versions: _FileVersions) -> None:
    expected, actual, repeated = versions
    if expected != repeated:
        comparison.not_compared[name] = _VARIES_REASON
        return
    if expected.content and actual.content and Counter(expected.content) == Counter(actual.content):
        comparison.not_compared[name] = f"the same bytes in another order: {_ORDER_REASON}"
        return
    comparison.compared.append(name)
    comparison.differences.append(
        f"the file {name} is another one: {actual.size:,} bytes, without faults {expected.size:,}"
    )
    if actual.size == expected.size:
        comparison.is_unexplained = True
    if actual.size > expected.size:
        comparison.has_grown_file = True


def _lines_of_text(file: WrittenFile) -> list[str] | None:
    """Return the lines of a text file, or None if it is binary or too large."""
    if file.content is None:
        return None
    try:
        return file.content.decode().splitlines()
    except UnicodeDecodeError:
        return None


def _sample_lines(sign: str, lines: Counter[str]) -> Iterator[str]:
    max_lines = MAX_LINES_SHOWN // 2
    for line, times in list(lines.items())[:max_lines]:
        repeats = f"  ({times} more)" if times > 1 else ""
        yield f"{sign}{excerpt_line(line)}{repeats}"
    if len(lines) > max_lines:
        yield f"{sign} and {len(lines) - max_lines} other lines"


def _files_outside(run: Run) -> Iterator[str]:
    """Yield the files that the program left outside of its directory, without hidden ones."""
    for name in sorted({name for ended in run.master_exits for name in ended.files_outside}):
        if os.path.isfile(name) and "/." not in name:
            yield excerpt_line(name)


# ---------------------------------------------------------------- formatting


def _indented(lines: Iterable[str]) -> list[str]:
    return [f"    {line}" for line in lines]


def _exit_text(code: int) -> str:
    return f"exit code {code}" if code >= 0 else f"signal {-code}"


def end_of_stderr(stderr: str) -> str:
    """Return the last lines of *stderr*, without advice that does not apply to a simulation."""
    lines = _USELESS_ADVICE_PATTERN.sub("", stderr).rstrip().splitlines()
    return "\n".join(lines[-STDERR_LINES_SHOWN:])
