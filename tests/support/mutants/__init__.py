"""Mutation testing: the code is changed in one place, and some test has to notice.

``make mutants`` changes the code of each target in every way that mutmut knows, one at a time,
and runs the tests that reach the changed lines until one fails.  A mutant that no test
kills is a survivor: a promise that nothing holds the code to, or code that nothing needs.
At least 90 % of each target are to be killed.  ``results.json`` has the last scores and survivors;
a mutant that behaves as the code does stands in ``equivalents.toml`` with the reason, and is not
counted.

A sample whose survivors somebody has worked on says more than is true of the rest, so judge by a
new seed.

The mutants are mutmut's (``mutating.py``); running them is not.  mutmut puts all mutants of a
function behind a switch, in a package that imports mutmut.  Ours has to work for slaves, which
have the standard library and nothing else, and for masters in processes of their own.  So each
mutant is a file in a copy of the project (``copies.py``), as it would be had somebody written
it so, and in the process with the tests the changed functions are given their new code
(``swapping.py``).  That process has collected the tests once and forks for each mutant
(``running.py``): most mutants take a tenth of a second.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Target:
    """Files to be mutated, and the tests that concern them.

    ``quick`` are mostly tests within one process, ``slow`` those that start real masters: they
    are run only on what survives the quick ones.
    """

    files: tuple[str, ...]
    quick: tuple[str, ...]
    slow: tuple[str, ...] = ()


TARGETS = {
    "project": Target(
        files=("pyboinc/jobs/project/*.py",),
        quick=("tests/*/jobs/project/test_*.py",),
    ),
    "codec": Target(
        files=("pyboinc/codec/*.py",),
        quick=("tests/*/codec/test_*.py",),
    ),
    "jobdir": Target(
        files=(
            "pyboinc/jobs/jobdir/__init__.py",
            "pyboinc/jobs/jobdir/outcomes.py",
            "pyboinc/jobs/jobdir/spool.py",
            "pyboinc/jobs/jobdir/journal.py",
            "pyboinc/utils/filesystem/disk.py",
            "pyboinc/jobs/jobdir/locks.py",
            "pyboinc/jobs/jobdir/archive_store.py",
            "pyboinc/jobs/jobdir/cleaning.py",
        ),
        quick=(
            "tests/unit/jobs/jobdir/test_jobdir.py",
            "tests/programs/jobs/jobdir/test_journal.py",
            "tests/programs/jobs/jobdir/test_outcomes.py",
            "tests/programs/jobs/jobdir/test_compact.py",
            "tests/unit/utils/filesystem/test_disk.py",
            "tests/programs/master/test_batch_opening.py",
            "tests/unit/master/test_master.py",
            "tests/programs/master/test_master_runs.py",
            "tests/unit/master/test_calls.py",
        ),
        slow=(
            "tests/programs/jobs/jobdir/test_copies.py",
            "tests/programs/jobs/jobdir/test_ownership.py",
            "tests/programs/jobs/jobdir/test_quarantine.py",
            "tests/compat/test_released_directories.py",
            "tests/programs/e2e/test_recovery.py",
        ),
    ),
    "master": Target(
        files=(
            "pyboinc/master/master.py",
            "pyboinc/master/reporting/run_checks.py",
            "pyboinc/master/resuming/phase_calls.py",
            "pyboinc/master/batch_opening.py",
            "pyboinc/master/resuming/changed_slaves.py",
            "pyboinc/master/outcome_loader.py",
            "pyboinc/master/calls.py",
            "pyboinc/master/slave_archives.py",
            "pyboinc/master/outcome_handling.py",
        ),
        quick=(
            "tests/unit/master/test_master.py",
            "tests/programs/master/test_master_runs.py",
            "tests/programs/master/test_batch_opening.py",
            "tests/unit/jobs/jobdir/test_jobdir.py",
            "tests/unit/master/test_calls.py",
            "tests/programs/master/resuming/test_changed_slaves.py",
            "tests/programs/master/test_outcome_handling.py",
        ),
        slow=(
            "tests/programs/reuse/test_decisions.py",
            "tests/programs/jobs/jobdir/test_copies.py",
            "tests/programs/e2e/test_changed_programs.py",
            "tests/programs/e2e/test_recovery.py",
        ),
    ),
    "cache": Target(
        files=("pyboinc/pools/cache/**/*.py",),
        quick=("tests/unit/pools/cache/test_*.py",),
        slow=("tests/programs/pools/cache/test_*.py",),
    ),
    "remote": Target(
        files=("pyboinc/pools/remote/**/*.py",),
        quick=("tests/unit/pools/remote/**/test_*.py",),
        slow=("tests/programs/pools/remote/**/test_*.py",),
    ),
    "checks": Target(
        files=("simulator/pyboinc_simulator/checks/**/*.py",),
        quick=("tests/unit/simulator/checks/**/test_*.py",),
        slow=("tests/programs/simulator/checks/**/test_*.py",),
    ),
}
"""What is mutated, by the name that ``make mutants ONLY=...`` takes."""

KILLED = ("killed", "timeout")
"""The verdicts on a mutant that some test has noticed."""
