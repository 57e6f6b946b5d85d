"""Checks the invariants I1 to I12 of a job directory, after a test has run a master in it.

:func:`check` verifies I1 to I11 after a successful run, whatever faults or crashes preceded it.
:func:`check_again` verifies I12.  :func:`check_at_rest` verifies the invariants that also hold just
after a crash.  The message of each assertion starts with the number of its invariant.

    I1   every committed call has exactly one workunit (BOINC's record of a job)
    I2   no call has two workunits
    I3   each run of a master handles each outcome exactly once, in the recorded order
    I4   every delivered outcome is in exactly one of new/, old/ and quarantine/, unchanged
    I5   the checkpoint is always complete: either the previous version or the next
    I6   the program prints the same with faults as without them
    I7   once faults stop, the run ends (``masters.finish`` fails if it does not)
    I8   two masters never run in one directory
    I9   a hostile result changes nothing outside quarantine/
    I10  at the end no process, temporary file or lock is left
    I11  each rejected file is in quarantine/ once, with its reason
    I12  replaying old/ twice gives the same state, byte for byte

An outcome is delivered to ``new/``, and moved to ``old/`` once the master has handled it.  A file
that the master rejects is moved to ``.pyboinc/quarantine/``.
"""

from __future__ import annotations

import re
from collections import Counter
from hashlib import sha256
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING

from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.jobs.jobdir.locks import lock_holder
from pyboinc.jobs.jobdir.ownership import known_batches, names_of_outcomes

if TYPE_CHECKING:
    from runs.masters import Run, Workdir

KNOWN_FILE_PATTERNS = (
    r"\.gitignore|lock|idle|made|log(\.1)?|run\.json|spool|journal|changed_by_handlers",
    r"invocation|random_at_start|wrong_outputs|read_by_slaves(/.*)?",
    r"create_work|large_files\.json|previous(/.*)?|quarantine(/.*)?",
    r"variables(/[0-9a-f]{64})?",
    r"runs(/turns\.json|/\d+(/(record|data|outputs)\.json|/named|/writes|/alive|/phase_ended)?)?",
    r"runs/\d+/code(/.*)?",
    r"bundles(/[0-9a-f]{64}\.(zip|signed|imports)|/[0-9a-f]{64}(/.*)?)?",
    r"local/(address|page\.html|incoming|keys(/code_sign|/upload|/archive\.(pem|public))?)",
    r"local/apps(/pyb_slave_[0-9a-f]{32}\.zip|/pyboinc_[0-9a-f]{32}|/sealed_[0-9a-f]{32})?",
    r"local/apps/built(/pyboinc_[0-9.]{3,7}_[a-z0-9_-]{8,64}([.]exe)?([.]signature)?)?",
    r"local/clients(/.*)?",
    r"local(/project\.sqlite(-wal|-shm|-journal)?|/lock|/standing|/loopback|/upload|/seeds|/variables|/slots(/.*)?)?",
)
"""Regular expressions for the files that may be in ``.pyboinc`` after a successful run."""

CHECKPOINT_FIELDS = ("format", "backend", "jobs", "seed", "program")
"""The fields of a checkpoint after its first line, in their order."""


class Snapshot:
    """The state of a job directory, read once for all checks."""

    def __init__(self, workdir: Workdir, directory: JobDirectory) -> None:
        assert directory.record is not None, "I1: there is no batch"
        self.workdir = workdir
        self.record = directory.record
        self.calls = len(directory.spool)
        self.order = [entry.sequence for entry in directory.journal.handled]
        self.kinds = {entry.sequence: entry.kind for entry in directory.journal.handled}

    @property
    def outcomes(self) -> set[str]:
        """The names of the outcomes that were handled."""
        return {f"{self.record.batch}_{sequence}.{kind}" for sequence, kind in self.kinds.items()}

    def outcomes_in(self, directory: str) -> set[str]:
        """Return the outcome files of known batches in *directory*; other files are the user's."""
        batches = known_batches(self.workdir.path)
        return set(names_of_outcomes(self.workdir / directory, batches))


def check(workdir: Workdir, run: Run | None = None, expected: str | None = None) -> None:
    """Check I1 to I11 after a successful *run*, which should have printed *expected*."""
    workdir.wait_for_processes()  # I10: no process is left
    directory = workdir.directory()
    try:
        snapshot = Snapshot(workdir, directory)
    finally:
        directory.close()
    if run is not None:
        assert run.code == 0, f"I7: the run did not end well: {run}"
        assert expected in (None, run.stdout), f"I6: another answer than {expected!r}: {run}"
    _check_one_workunit_per_call(snapshot)
    _check_handled_once_and_in_order(snapshot)
    _check_outcomes_are_unchanged(snapshot)
    _check_checkpoint(snapshot)
    _check_no_unknown_files(snapshot)
    _check_no_leftovers(snapshot)
    _check_quarantine_has_reasons(snapshot)


def check_again(workdir: Workdir, expected: str) -> None:
    """Check I12: a replay leaves every byte unchanged, and a new run only adds to the journal."""
    before = contents(workdir)
    for _ in range(2):
        check(workdir, workdir.resume(), expected)
        assert contents(workdir) == before, "I12: a replay has changed something"
    check(workdir, workdir.run(), expected)
    after = contents(workdir)
    changed = {name for name in before | after if before.get(name) != after.get(name)}
    assert changed <= {".pyboinc/journal"}, f"I12: a new run has changed {changed}"


def check_at_rest(workdir: Workdir) -> None:
    """Check the invariants that hold whenever no process is running, even after a crash.

    The digests of the outcome files are recorded in ``workdir.sighted``, so that :func:`check` can
    later verify that these files have not changed.
    """
    workdir.wait_for_processes()
    assert lock_holder(workdir / ".pyboinc/lock") is None, "I8: a dead master holds the lock"
    path = workdir / "pyboinc_checkpoint"
    if path.exists():
        _parse_checkpoint(path.read_text())
    outcomes = [name for name in ("new", "old") if (workdir / name).is_dir()]
    name_counts = Counter(name for directory in outcomes for name in workdir.names(directory))
    assert not [name for name, count in name_counts.items() if count > 1], (
        "I4: an outcome lies twice"
    )
    for directory in outcomes:
        for path in (workdir / directory).iterdir():
            if path.is_file():
                workdir.sighted[path.name] = sha256(path.read_bytes()).hexdigest()
    for jobs in workdir.logged():
        assert max(Counter(jobs).values()) == 1, f"I3: handled twice in one run: {jobs}"


def _check_one_workunit_per_call(snapshot: Snapshot) -> None:
    batch = snapshot.record.batch
    assert batch is not None, "I1: the batch has no ID"
    names = snapshot.workdir.workunits(batch)
    assert not [name for name, number in Counter(names).items() if number > 1], f"I2: {names}"
    expected = [f"{batch}_{number}" for number in range(snapshot.calls)]
    assert names == expected, f"I1: {snapshot.calls} calls, and the workunits {names}"


def _check_handled_once_and_in_order(snapshot: Snapshot) -> None:
    assert sorted(snapshot.order) == list(range(snapshot.calls)), f"I3: handled {snapshot.order}"
    runs = snapshot.workdir.logged()
    for jobs in runs:
        assert max(Counter(jobs).values()) == 1, f"I3: handled twice in one run: {jobs}"
    if runs:
        assert runs[-1] == snapshot.order, f"I3: handled {runs[-1]}, recorded {snapshot.order}"
    starts = [process for process, _ in groupby(snapshot.workdir.log(), key=lambda line: line[0])]
    assert len(starts) == len(set(starts)), f"I8: two masters handled at the same time: {starts}"


def _check_outcomes_are_unchanged(snapshot: Snapshot) -> None:
    outcomes = snapshot.outcomes
    quarantined = snapshot.workdir.quarantined()
    left = snapshot.outcomes_in("new")
    assert left == set(), f"I4: outcomes are left in new/: {left}"
    assert snapshot.outcomes_in("old") == outcomes, f"I4: of {sorted(outcomes)}"
    for name, earlier_digest in snapshot.workdir.sighted.items():
        # Skip the files of a batch that has since been replaced by a fresh one, and quarantined
        # files, which the test itself has modified.
        if name in outcomes and name not in quarantined:
            digest = sha256((snapshot.workdir / f"old/{name}").read_bytes()).hexdigest()
            assert digest == earlier_digest, f"I4: old/{name} is not what was delivered"


def _parse_checkpoint(checkpoint: str) -> list[str]:
    """Check that a checkpoint is complete (I5), and return the values in it."""
    pattern = "([A-Za-z0-9-]+)\n" + "".join(f"{name}: (.*)\n" for name in CHECKPOINT_FIELDS)
    match = re.fullmatch(pattern, checkpoint)
    assert match, f"I5: {checkpoint!r} is not a complete checkpoint"
    return list(match.groups())


def _check_checkpoint(snapshot: Snapshot) -> None:
    record = snapshot.record
    stored_values = _parse_checkpoint((snapshot.workdir / "pyboinc_checkpoint").read_text())
    values = (
        record.batch,
        record.format,
        record.backend,
        snapshot.calls,
        record.seed,
        record.program,
    )
    # The seed is not compared, because a run that created no more jobs may have changed it.
    assert stored_values[:4] == [str(value) for value in values[:4]], (
        f"I5: {stored_values}, the batch is {values}"
    )


def _check_no_unknown_files(snapshot: Snapshot) -> None:
    state = snapshot.workdir / ".pyboinc"
    known = re.compile("|".join(KNOWN_FILE_PATTERNS), re.DOTALL)
    names = [path.relative_to(state).as_posix() for path in state.rglob("*")]
    unknown = [name for name in names if not known.fullmatch(name)]
    assert unknown == [], f"I9: files that no step of the protocol makes: {unknown}"


def _check_no_leftovers(snapshot: Snapshot) -> None:
    temporaries = snapshot.workdir.temporaries()
    assert temporaries == [], f"I10: temporary files are left: {temporaries}"
    uploads = snapshot.workdir.uploads()
    assert uploads == set(), f"I10: uploads are left: {uploads}"
    for name in (".pyboinc/lock", ".pyboinc/local/lock", ".pyboinc/local/standing"):
        assert lock_holder(snapshot.workdir / name) is None, f"I10: somebody still holds {name}"


def _check_quarantine_has_reasons(snapshot: Snapshot) -> None:
    quarantine = snapshot.workdir / ".pyboinc/quarantine"
    names = snapshot.workdir.names(".pyboinc/quarantine") if quarantine.is_dir() else set()
    reasons = {name.removesuffix(".reason") for name in names if name.endswith(".reason")}
    files = {name for name in names if not name.endswith(".reason")}
    assert reasons == files, "I11: a refused file without its reason, or a reason without its file"


def contents(workdir: Workdir) -> dict[str, bytes]:
    """Return the contents of the files that record what was handled, by their relative path."""
    paths = [workdir / "pyboinc_checkpoint", *(workdir / "old").iterdir()]
    paths += [workdir / f".pyboinc/{name}" for name in ("spool", "journal")]
    return {_relative_name(workdir.path, path): path.read_bytes() for path in paths}


def _relative_name(root: Path, path: Path) -> str:
    return path.relative_to(root).as_posix()
