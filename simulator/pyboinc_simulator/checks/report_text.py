"""Words a :class:`~pyboinc_simulator.checks.session.Report` for a terminal or a failing test."""

from __future__ import annotations

from collections.abc import Iterator

from pyboinc.formatting import excerpt_line, pluralize, printable_line
from pyboinc_simulator.checks.findings import CheckResult, Finding, Severity
from pyboinc_simulator.checks.session import Report

_ANSWER_LINES_SHOWN = 5
_MAX_REMARKS = 8  # for each check


def report_lines(report: Report) -> Iterator[str]:
    yield from answer_lines(report)
    width = max(map(len, report.results), default=0)
    for result in report.results.values():
        first, *others = remarks_of(result) or ["see below"]
        yield f"{result.status:<8} {result.name:<{width}}  {first}"
        yield from (f"{'':<8} {'':<{width}}  {remark}" for remark in others)
    for finding in report.findings:
        yield ""
        yield from finding_lines(report, finding)
    yield ""
    yield summary(report)


def answer_lines(report: Report) -> Iterator[str]:
    lines, run = [line for line in report.answer if line.strip()], report.baseline
    heading = (
        f"without faults: exit code {run.last_exit.exit_code}, {pluralize(len(run.calls), 'job')}"
    )
    yield f"{heading}; it prints" if lines else heading
    if lines:
        if len(lines) > _ANSWER_LINES_SHOWN:
            yield f"  ({pluralize(len(lines) - _ANSWER_LINES_SHOWN, 'earlier line')})"
        yield from (f"  {excerpt_line(line)}" for line in lines[-_ANSWER_LINES_SHOWN:])
    yield ""


def remarks_of(result: CheckResult) -> list[str]:
    """Return what a check has exercised, and then what it could not check."""
    joined = "; ".join(result.exercised)
    remarks = [joined] if 0 < len(joined) < 80 else list(result.exercised)
    prefix = "not checked: " if result.exercised else ""
    remarks += [prefix + reason for reason in result.not_checked[:_MAX_REMARKS]]
    if len(result.not_checked) > _MAX_REMARKS:
        remarks.append(f"and {len(result.not_checked) - _MAX_REMARKS} more; --json lists them")
    return list(map(printable_line, remarks))


def heading_of(finding: Finding) -> str:
    where = f"{finding.location}: " if finding.location else ""
    return printable_line(f"{where}{finding.severity} [{finding.check}]: {finding.title}")


def finding_lines(report: Report, finding: Finding) -> Iterator[str]:
    yield heading_of(finding)
    if finding.scenario:
        yield f"  when:    {finding.scenario}"
    yield from (f"  {line}" for line in finding.evidence)
    for label, text in ("cause", finding.cause), ("fix", finding.fix):
        if text:
            yield f"  {label + ':':<8} {printable_line(text)}"
    yield f"  repeat:  {report.repeat_command(finding)}"


def summary(report: Report) -> str:
    errors = sum(finding.severity is Severity.ERROR for finding in report.findings)
    counts = f"{pluralize(errors, 'error')}, {pluralize(len(report.findings) - errors, 'warning')}"
    skipped = sum(result.status == "skipped" for result in report.results.values())
    checks = pluralize(len(report.results) - skipped, "check") + (
        f", {skipped} skipped" * bool(skipped)
    )
    text = f"{'FAILED' if report.failing else 'passed'}: {counts} in {checks}"
    if cut_short := sum(result.is_cut_short for result in report.results.values()):
        text += f"; the time budget has cut {cut_short} short"
    if not report.findings:
        text += "; every run gave the same answer as without faults"
    if report.findings and report.options.scenario is None:
        text += "\nA repeat stops at a breakpoint(); add --keep DIR to keep the files of its runs."
    return text
