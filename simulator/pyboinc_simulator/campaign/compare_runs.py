"""Compares a program's behaviour in a simulated run with faults against a fault-free run.

Exit codes, standard output and written files are compared, and each difference is reported with a
likely cause.  Content that may legitimately differ is listed as not compared: logs, pictures, and
anything that varies even between two fault-free runs, such as times and random numbers.

Throughout this module, *expected* comes from the fault-free run, *actual* from the run with faults,
and *repeated* from a second fault-free run.
"""

from __future__ import annotations

import difflib
import os
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import islice
from mimetypes import guess_type
from pathlib import Path

from pyboinc.printed import excerpt, excerpt_line
from pyboinc.slave.files_left import LOG_FILE_NAME
from pyboinc_simulator.campaign.files_written import REMOVED, WrittenFile
from pyboinc_simulator.campaign.simulated_run import MasterExit, Run
from pyboinc_simulator.campaign.varying import MASK, VaryingWords, is_fully_masked

Files = Mapping[str, WrittenFile]

MAX_LINES_SHOWN = 12
STDERR_LINES_SHOWN = 40

VARIES_WITHOUT_FAULTS = (
    "even without faults it does something else each time (the clock, random numbers without a "
    "seed, the order of a set?)"
)

REPLAY_ADVICE = (
    "a restarted master handles all results again, so whatever a handler appends to a file, or "
    "adds to a sum in a file, is there twice; rewrite the file in each run, or write it once all "
    "results are handled"
)

_VARIES_REASON = "differs from run to run even without faults (times, random numbers?)"
_ORDER_REASON = "results arrive in a different order in each run; sort them if it matters"

_PRINTED_OUTPUT = "what it printed"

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
    """What was compared, and what was not, with the reasons."""

    differences: list[str] = field(default_factory=list)
    """The lines to show the user: each difference, an excerpt of it, and advice."""
    compared: list[str] = field(default_factory=list)
    not_compared: dict[str, str] = field(default_factory=dict)
    has_grown_file: bool = False
    """Whether a file has extra content, a sign that results were handled twice."""
    has_changed_value: bool = False
    """Whether something has kept its length but changed its content."""
    has_other_exit: bool = False

    @property
    def is_unexplained(self) -> bool:
        return self.has_changed_value and not (self.has_grown_file or self.has_other_exit)

    def include(self, other: Comparison) -> None:
        self.differences += other.differences
        self.compared += other.compared
        self.not_compared |= other.not_compared
        self.has_grown_file |= other.has_grown_file
        self.has_changed_value |= other.has_changed_value


def compare(fault_free: Run, run: Run, repeat_fault_free: Callable[[], Run]) -> Comparison:
    """Compare *run* with the fault-free run *fault_free*.

    *repeat_fault_free* performs a second fault-free run; it is called only if the output differs.
    """
    expected, actual = fault_free.last_exit, run.last_exit
    is_same = expected.stdout == actual.stdout and fault_free.files == run.files
    repeated = fault_free if is_same else repeat_fault_free()
    comparison = _compare_exits(expected, actual)
    for name in sorted({*fault_free.files, *run.files}):
        comparison.include(_compare_file(name, fault_free.files, run.files, repeated.files))
    if expected.stdout != actual.stdout:
        has_evidence = bool(comparison.compared or comparison.differences)
        texts = expected.stdout, actual.stdout, repeated.last_exit.stdout
        comparison.include(_compare_printed(*texts, has_other_evidence=has_evidence))
    if expected.stdout or actual.stdout:
        comparison.compared.insert(0, _PRINTED_OUTPUT)
    for name in _files_outside(run):
        comparison.not_compared[name] = "not in the program's directory, so all runs share it"
    if comparison.has_grown_file and run.kill_steps:
        comparison.differences.append(REPLAY_ADVICE)
    if comparison.differences and run.changed_call:
        comparison.differences.append(run.changed_call)
    return comparison


def _compare_exits(expected: MasterExit, actual: MasterExit) -> Comparison:
    if expected.exit_code == actual.exit_code:
        return Comparison()
    summary = (
        f"it ended with {_exit_text(actual.exit_code)}, without faults with "
        f"{_exit_text(expected.exit_code)}; the end of its stderr:"
    )
    stderr_lines = excerpt(end_of_stderr(actual.stderr)).splitlines()
    return Comparison([summary, *_indented(stderr_lines)], has_other_exit=True)


def _compare_printed(
    expected: str, actual: str, repeated: str, has_other_evidence: bool
) -> Comparison:
    expected_lines, actual_lines = expected.splitlines(), actual.splitlines()
    varying = VaryingWords(expected_lines, repeated.splitlines(), ordered=True)
    expected_masked, actual_masked = varying.mask(expected_lines), varying.mask(actual_lines)
    heading = "it printed something else (- without faults, + with them):"
    if expected_masked == actual_masked:
        # A match proves nothing if every line had words masked and nothing else was compared.
        has_whole_line = any(line.strip() and MASK not in line for line in expected_masked)
        if has_whole_line or has_other_evidence:
            return Comparison(not_compared=_masked_words(_PRINTED_OUTPUT, expected_masked))
        diff = _indented(_diff(expected_lines, actual_lines))
        return Comparison([heading, *diff, VARIES_WITHOUT_FAULTS])
    comparison = Comparison([heading, *_indented(_diff(expected_masked, actual_masked))])
    if Counter(expected_masked) == Counter(actual_masked):
        comparison.differences.append(f"the same lines in another order: {_ORDER_REASON}")
    else:
        comparison.has_changed_value = expected.count("\n") == actual.count("\n")
    if expected != repeated:
        comparison.differences.append(f'"{MASK}" marks words that vary between fault-free runs too')
    return comparison


def _masked_words(where: str, lines: Iterable[str]) -> dict[str, str]:
    """Return a ``not_compared`` entry for the masked words in *lines*, if there are any."""
    example = next((line for line in lines if MASK in line), None)
    if example is None:
        return {}
    return {f'"{MASK}" in {where}, as in "{excerpt_line(example)}"': _VARIES_REASON}


def _diff(expected: list[str], actual: list[str]) -> Iterator[str]:
    diff = difflib.unified_diff(expected, actual, n=1, lineterm="")
    lines = islice(diff, 2, None)  # without the two header lines
    yield from map(excerpt, islice(lines, MAX_LINES_SHOWN))
    if next(lines, None) is not None:
        yield "..."


def _compare_file(path: str, expected: Files, actual: Files, repeated: Files) -> Comparison:
    name = excerpt_line(path)
    versions = [files.get(path, REMOVED) for files in (expected, actual, repeated)]
    expected_file, actual_file, _ = versions
    if expected_file == actual_file:
        return Comparison(compared=[name])
    if reason := _why_it_may_differ(path):
        return Comparison(not_compared={name: reason})
    if REMOVED not in (expected_file, actual_file):
        texts = [lines for lines in map(_lines_of_text, versions) if lines is not None]
        is_text = len(texts) == len(versions)
        return _compare_lines(name, *texts) if is_text else _compare_bytes(name, *versions)
    # Names such as out/1700000000.csv are generated; their directory and suffix give them away.
    if _kind_of_name(path) in map(_kind_of_name, expected.keys() ^ repeated.keys()):
        return Comparison(not_compared={name: "its name varies even without faults"})
    if expected_file == REMOVED:
        return Comparison([f"the file {name} exists only with faults"], [name])
    return Comparison([f"the file {name} exists only without faults"], [name])


def _kind_of_name(path: str) -> tuple[str, str]:
    return os.path.dirname(path), Path(path).suffix


def _why_it_may_differ(path: str) -> str | None:
    if LOG_FILE_NAME.search(path):
        return "a log records what happened, which differs from run to run"
    if (guess_type(path)[0] or "").startswith(_PICTURE_TYPES):
        return "the picture's bytes differ from the fault-free one; check whether it looks the same"
    return None


def _compare_lines(
    name: str, expected: list[str], actual: list[str], repeated: list[str]
) -> Comparison:
    """Compare the versions of a text file, whose lines may be in any order."""
    varying = VaryingWords(expected, repeated, ordered=False)
    expected, actual = varying.mask(expected), varying.mask(actual)
    missing, added = Counter(expected) - Counter(actual), Counter(actual) - Counter(expected)
    if not missing and not added:
        if all(map(is_fully_masked, expected)):
            return Comparison(not_compared={name: _VARIES_REASON})
        not_compared = _masked_words(name, expected)
        if expected != actual:
            not_compared[f"the order of lines in {name}"] = _ORDER_REASON
        return Comparison(compared=[name], not_compared=not_compared)
    heading = f"the file {name} differs (- without faults, + with them):"
    sample = _indented([*_sample_lines("-", missing), *_sample_lines("+", added)])
    is_as_long = missing.total() == added.total()
    return Comparison(
        [heading, *sample], [name], has_grown_file=not missing, has_changed_value=is_as_long
    )


def _compare_bytes(
    name: str, expected: WrittenFile, actual: WrittenFile, repeated: WrittenFile
) -> Comparison:
    if expected != repeated:
        return Comparison(not_compared={name: _VARIES_REASON})
    # The records of a binary file are unknown, but reordering them keeps the count of each byte.
    if expected.content and actual.content and Counter(expected.content) == Counter(actual.content):
        return Comparison(not_compared={name: f"the same bytes in another order: {_ORDER_REASON}"})
    return Comparison(
        [f"the file {name} differs: {actual.size:,} bytes, without faults {expected.size:,}"],
        compared=[name],
        has_grown_file=actual.size > expected.size,
        has_changed_value=actual.size == expected.size,
    )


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


def _indented(lines: Iterable[str]) -> list[str]:
    return [f"    {line}" for line in lines]


def _exit_text(code: int) -> str:
    return f"exit code {code}" if code >= 0 else f"signal {-code}"


def end_of_stderr(stderr: str) -> str:
    """Return the last lines of *stderr*, without advice that does not apply to a simulation."""
    lines = _USELESS_ADVICE_PATTERN.sub("", stderr).rstrip().splitlines()
    return "\n".join(lines[-STDERR_LINES_SHOWN:])
