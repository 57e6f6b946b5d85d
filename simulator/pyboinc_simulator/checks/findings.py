"""What checks report: findings, and what they did and did not exercise."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum

from pyboinc_simulator.campaign.scenario import Scenario


class Severity(StrEnum):
    ERROR = "error"
    """The answer changes or the run breaks, under something that is certain to happen."""
    WARNING = "warning"
    """It depends on what the author intends, or happens on some hosts only."""


@dataclass(frozen=True)
class Finding:
    """A problem that the check called *check* has found.

    *scenario* is the smallest that shows it, if it takes one.  *evidence* has the lines of the
    difference or of the error, and *location* is ``file:line`` if that is known.  *cause* is what
    experiments have confirmed.  *flags* repeat it; by default they are the check and the scenario.
    """

    check: str
    severity: Severity
    title: str
    scenario: Scenario | None = None
    evidence: tuple[str, ...] = ()
    location: str = ""
    cause: str = ""
    fix: str = ""
    flags: tuple[str, ...] = ()

    @property
    def repeat_flags(self) -> tuple[str, ...]:
        scenario = ("--scenario", str(self.scenario)) if self.scenario else ()
        return self.flags or ("--select", self.check, *scenario)


@dataclass
class CheckResult:
    """What one check has done.  It was skipped if it has exercised nothing."""

    name: str
    findings: list[Finding] = field(default_factory=list)
    exercised: list[str] = field(default_factory=list)
    not_checked: list[str] = field(default_factory=list)
    seconds: float = 0.0
    is_cut_short: bool = False

    def add(self, finding: Finding | None) -> bool:
        """Record *finding* unless it is None or known; return whether it is an error."""
        if finding is None:
            return False
        known = {(other.title, other.location) for other in self.findings}
        if (finding.title, finding.location) not in known:
            self.findings.append(finding)
        return finding.severity is Severity.ERROR

    @property
    def status(self) -> str:
        """One of "error", "warning", "ok" and "skipped"."""
        severities = {finding.severity for finding in self.findings}
        worst = next((severity for severity in Severity if severity in severities), None)
        return worst or ("ok" if self.exercised else "skipped")
