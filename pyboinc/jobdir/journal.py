"""The two logs of a job directory: the spool of calls and the journal of what happened.

The *spool* (``.pyboinc/spool``) holds every call that was ever made.  Each call is a line of JSON
and then its input as raw bytes; the line gives their length and CRC-32.  The *journal*
(``.pyboinc/journal``) is text, with one line per event.  Only the journal commits: a call
exists once a line of the journal counts it, and a result is handled once a line names it.

    calls 1 100             the first pyboinc_master's make_calls has returned; the
                            program has made 100 calls
    handled 17 out 103      the output of job 17 was handled (as recorded, in this
                            order), and the program had made 103 calls after that
    forget 17               job 17 is to be done again (``pyboinc rerun``)
    anew                    a changed program starts a new *edition* of its calls: the lines
                            above no longer count, but the jobs remain
    use 1 40 5              its next 5 calls, in phase 1, are the jobs 40 to 44
    durable 1234            the first 1234 bytes of the journal are on the disk

Until the first "anew", call n is job n of the spool.  After it, "use" lines map each call to an old
or a new job.  "anew" and "use" take effect with the next "calls" or "handled" line.

Each line of both logs ends with its CRC-32.  A crash may leave calls in the spool that no line
counts, and torn (partly written) lines after the last "durable".  Both are removed when the logs
are opened.  Any other deviation from what was written is damage, and raises an error.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from pathlib import Path

from pyboinc.disk import AppendLog, ReadOnlyLog
from pyboinc.errors import DirectoryDamaged
from pyboinc.jobdir.compact import CallJobMap, CallRange, HandledLog
from pyboinc.jobdir.spool import as_line, is_intact

_CHUNK_BYTES = 1 << 20


class Journal:
    """The log of what is committed in a job directory."""

    def __init__(self, path: Path, read_only: bool = False) -> None:
        self._log = ReadOnlyLog(path) if read_only else AppendLog(path)
        self.phases: dict[int, int] = {}
        """For each phase whose make_calls has returned, the total number of calls at that point."""
        self.handled = HandledLog()
        """The outcomes that were handled, in the recorded order."""
        self.call_count = 0
        """The number of committed calls of the current program."""
        self.job_count = 0
        """The number of committed entries in the spool."""
        self.edition = 0
        """The number of times that a changed program has replaced its calls."""
        self.program = CallJobMap()
        """The program's calls, including those of this run that are not yet committed."""
        self.earlier_order: dict[int, int] = {}
        """Maps each job handled in an earlier edition to its position in the handling order."""
        self._pending_anew = False  # an "anew" was read, and takes effect with a later line
        self._pending_uses: list[CallRange] = []  # likewise for "use" lines
        self._has_durable_mark = False  # a "durable" was appended since the last sync
        self._pending_forgotten: set[int] = set()
        self._load()

    def _load(self) -> None:
        """Apply the lines up to the first corrupt one, and truncate the rest.

        A crash may leave corrupt lines at the end.  But if an intact "durable" line follows them,
        they had been synced, so no crash can explain them and damage is reported.
        """
        intact_bytes, is_torn = 0, False
        for position, line in self._lines():
            if not is_intact(line):
                is_torn = True
                # If the newline before a "durable" is damaged, the two lines are read as one.
                line = line[line.rfind(b"durable") :]
            if is_torn:
                if line.startswith(b"durable") and is_intact(line):
                    raise self._damaged(intact_bytes)
                continue
            if self._apply(line.split(b" ")[:-1]):
                intact_bytes = position + len(line) + 1
        self._apply_forgotten()
        self._log.truncate(intact_bytes)
        self._log.sync()

    def _lines(self) -> Iterator[tuple[int, bytes]]:
        """Yield the offset and content of each newline-terminated line."""
        position = 0
        rest = b""
        while chunk := self._log.read(position + len(rest), _CHUNK_BYTES):
            *lines, rest = (rest + chunk).split(b"\n")
            for line in lines:
                yield position, line
                position += len(line) + 1

    def _apply(self, words: list[bytes]) -> bool:
        """Apply a line; return False for "anew" and "use", which stay pending until later."""
        try:
            match words:
                case [b"handled", sequence, kind, count]:
                    self._apply_forgotten()
                    self._add_calls(int(count), self.program.phase_of(int(sequence)))
                    self._add_outcome(int(sequence), kind.decode(), int(count))
                case [b"calls", phase, count]:
                    self._add_calls(int(count), int(phase))
                    self.phases[int(phase)] = self.call_count = int(count)
                case [b"forget", sequence]:
                    self._pending_forgotten.add(int(sequence))
                case [b"anew"]:
                    self._pending_anew = True
                    return False
                case [b"use", phase, job, count]:
                    self._pending_uses.append(CallRange(int(phase), int(job), int(count)))
                    return False
                case [b"durable", _]:
                    pass
                case _:
                    raise ValueError(words)
        except (ValueError, KeyError, OverflowError):
            raise self._damaged(self._log.size) from None
        return True

    def _add_calls(self, count: int, phase: int | None) -> list[CallRange]:
        """Commit the calls up to number *count*, and return the newly committed ones.

        Unless "use" lines assigned jobs to them, they get the next unused jobs, in *phase*.
        """
        if self._pending_anew:
            self._apply_forgotten()
            self._replace_program(CallJobMap())
        if count == self.call_count:
            return []
        for use in self._pending_uses:
            self.program.add(use.job, use.phase, use.length)
        self._pending_uses.clear()
        if count > len(self.program):
            self.program.add(self.job_count, phase or 1, count - len(self.program))
        if count != len(self.program):
            raise ValueError(count)
        new_ranges = list(self.program.ranges(self.call_count))
        self.job_count = max(self.job_count, *(calls.job + calls.length for calls in new_ranges))
        return new_ranges

    def _replace_program(self, program: CallJobMap) -> None:
        """Replace all earlier calls with those of *program*; the jobs remain."""
        self._pending_anew = False
        self.edition += 1
        self.program = program
        self.phases = {}
        handled_jobs = dict.fromkeys(chain(self.handled.jobs, self.earlier_order))
        self.earlier_order = {job: place for place, job in enumerate(handled_jobs)}
        self.handled = HandledLog()
        self.call_count = 0

    def _apply_forgotten(self) -> None:
        """Apply the pending "forget" lines together, because each pass copies the whole log."""
        if self._pending_forgotten:
            self.handled.forget(self._pending_forgotten)
            self._pending_forgotten = set()

    def _damaged(self, position: int) -> DirectoryDamaged:
        return DirectoryDamaged(
            f"{self._log.path} is damaged at byte {position}; restore it from a backup, or start "
            "a new batch with --fresh"
        )

    def _append(self, text: bytes) -> None:
        if not self._has_durable_mark:
            # All earlier lines are synced.  The mark tells a later _load() that corruption in them
            # is real damage, not the result of a crash.
            self._has_durable_mark = True
            if self._log.size:
                self._append(b"durable %d" % self._log.size)
        self._log.append(as_line(text))

    def begin_edition(self, program: CallJobMap) -> None:
        """Record that a changed program replaces its calls with those in *program*.

        This takes effect with :meth:`commit_calls`, which must follow.
        """
        self._append(b"anew")
        self._replace_program(program)

    def commit_calls(self, phase: int, count: int) -> None:
        """Record that *phase*'s make_calls has returned; the program has made *count* calls."""
        self._append_uses(count, phase)
        self._append(b"calls %d %d" % (phase, count))
        self.phases[phase] = self.call_count = count
        self.sync()

    def add_handled(self, sequence: int, kind: str, calls: int) -> None:
        """Record that an outcome was handled; durable after :meth:`sync`."""
        self._append_uses(calls, self.program.phase_of(sequence))
        self._append(b"handled %d %s %d" % (sequence, kind.encode(), calls))
        self._add_outcome(sequence, kind, calls)

    def _append_uses(self, count: int, phase: int | None) -> None:
        """Commit the new calls and, after an "anew", record which jobs they map to."""
        new_ranges = self._add_calls(count, phase)
        if self.edition:
            for call_range in new_ranges:
                self._append(b"use %d %d %d" % call_range)

    def _add_outcome(self, sequence: int, kind: str, calls: int) -> None:
        """Add a handled outcome; *calls* is the total number of calls after its handler ran."""
        self.handled.append(sequence, kind, calls - self.call_count, self.call_count)
        self.call_count = calls

    def forget(self, sequences: Iterable[int]) -> None:
        """Record that these jobs are to be done and handled again."""
        forgotten = set(sequences)
        for sequence in sorted(forgotten):
            self._append(b"forget %d" % sequence)
        self.handled.forget(forgotten)
        self.sync()

    def sync(self) -> None:
        """Make every line appended so far durable."""
        self._log.sync()
        self._has_durable_mark = False

    def close(self) -> None:
        """Close the file."""
        self._log.close()
