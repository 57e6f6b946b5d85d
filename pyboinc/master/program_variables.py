"""Records what ``make_calls`` puts into variables, for later runs that don't call it again."""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from hashlib import sha256
from typing import Any

from pyboinc import disk
from pyboinc.errors import EncodeError, RejectedResult
from pyboinc.jobdir import JobDirectory
from pyboinc.jobdir.kept_files import read_verified, write_if_changed
from pyboinc.reuse.dependencies import Dependencies, Variable, is_users
from pyboinc.reuse.process_settings import process_settings
from pyboinc.reuse.random_states import random_states, restore_random_states
from pyboinc.reuse.variable_values import (
    Snapshot,
    differing_values,
    encode_values,
    keys_by_name,
    may_hold_inputs,
    restore_values,
    with_sharing_variables,
)

_MAX_INPUT_BYTES = 2**20
"""Bytes that are recorded, at most, of the variables that ``make_calls`` only reads."""


def _all_variables(make_calls: Callable[[], object]) -> dict[str, Variable]:
    """Return all that *make_calls* may change: variables, and settings of the whole process."""
    return {**Dependencies(make_calls).variables, **process_settings()}


class ProgramVariables:
    """The record of the variables that the ``make_calls`` of each phase has changed.

    It also has the state of the random numbers after the calls, and the inputs of ``make_calls``:
    numbers and collections that it has read.  The next run may not find these again, because the
    program draws numbers at random, or because handlers have moved the files of a list.

    Each phase has a file of its own, which may have megabytes.  ``run.json`` names it.
    """

    def __init__(self, directory: JobDirectory) -> None:
        self._directory = directory
        self._files = directory.state / "variables"
        self._make_calls: Callable[[], object] | None = None
        self._keys_before: dict[str, str] = {}
        # Another object may have the same id later, but only if nobody holds the one of before.
        self._ids_before: dict[str, int] = {}
        self._snapshot: Snapshot | None = None

    def remember_values(self, make_calls: Callable[[], object], may_undo: bool = False) -> None:
        """Remember how all variables are, because *make_calls* is about to be called.

        With *may_undo* their values are kept, so that :meth:`undo` can bring them back.
        """
        # None for a function of an executor, which sets no variables of the user's.
        self._make_calls = make_calls if is_users(make_calls) else None
        self._snapshot = None
        if self._make_calls is not None:
            variables = _all_variables(self._make_calls)
            self._keys_before = keys_by_name(variables)
            self._ids_before = {name: id(variable.value) for name, variable in variables.items()}
            self._snapshot = Snapshot(variables) if may_undo else None

    def have_unrecordable(self, phase: int) -> bool:
        """Whether an earlier run has set variables that can't be recorded, such as an open file."""
        return bool(self._read_record(phase).get("refused"))

    def _read_record(self, phase: int) -> dict[str, Any]:
        """Return what an earlier run has recorded for *phase*; empty if there is none."""
        name = f"{self._directory.journal.edition}.{phase}"
        digest = self._directory.run_record.variables.get(name)
        if digest is None:
            return {}
        data = read_verified(self._files / digest, digest, "what make_calls has set")
        recorded: dict[str, Any] = json.loads(data)
        return recorded

    def undo(self, phase: int) -> list[str]:
        """Undo what ``make_calls`` has set in this run, because its calls are not used.

        Then set what it had set when it made the recorded calls.  Return a line for each variable
        that can't get its value back.
        """
        make_calls, self._make_calls = self._make_calls, None  # so that keep() changes no record
        if make_calls is None:
            return []
        assert self._snapshot is not None, "remember_values was not told that it may be undone"
        refused = self._snapshot.restore(_all_variables(make_calls))
        return [
            f"make_calls was called for other inputs than before, and has changed {name}, which "
            f"can't be undone ({reason}); set it outside of make_calls"
            for name, reason in refused.items()
        ] + self.restore(make_calls, phase)

    def are_as_recorded(self, phase: int) -> bool:
        """Whether ``make_calls`` has set the same values as in an earlier run, if these are known.

        If so, random numbers go on from where they were in that run.
        """
        recorded = self._read_record(phase)
        if self._make_calls is None or not recorded:
            return True
        if self._changes_by(self._make_calls)["values"] != recorded["values"]:
            return False
        restore_random_states(recorded["random"])
        return True

    def _changes_by(self, make_calls: Callable[[], object]) -> dict[str, Any]:
        """Return what *make_calls* has changed, in the form in which it is recorded."""
        variables = _all_variables(make_calls)
        keys = keys_by_name(variables)
        changed = {name for name, _ in keys.items() - self._keys_before.items()}
        # Nobody can see whether it has taken something from a generator, or from an open file.
        changed |= {
            name
            for name, variable in variables.items()
            if " " in keys[name] and issubclass(type(variable.value), Iterator)
        }
        data, refused = encode_values(with_sharing_variables(changed, variables))
        return {
            "values": b64encode(data).decode(),
            "refused": {name: reason for name, reason in refused.items() if name in changed},
            "rebound": sorted(
                name for name in changed if id(variables[name].value) != self._ids_before.get(name)
            ),
            "random": random_states(),
        }

    def _inputs_of(self, make_calls: Callable[[], object]) -> dict[str, Any]:
        """Return the inputs that *make_calls* could read and has not changed, as they are recorded.

        If one is large, its digest is recorded instead.  But a large set is left out, because its
        digest is another one in each process.
        """
        variables = Dependencies(make_calls).variables
        unchanged = keys_by_name(variables).items() & self._keys_before.items()
        # A key with a blank is no digest: another run could not compare it.
        digests = {name: key for name, key in sorted(unchanged) if " " not in key}
        values = {name: variables[name].value for name in digests}
        inputs = {name: value for name, value in values.items() if may_hold_inputs(value)}
        sizes = {name: len(encode_values({name: value})[0]) for name, value in inputs.items()}
        while sizes and sum(sizes.values()) > _MAX_INPUT_BYTES:
            del sizes[max(sizes, key=lambda name: sizes[name])]
        data, refused = encode_values({name: inputs[name] for name in sizes})
        large = {
            name: digests[name]
            for name, value in inputs.items()
            if (name not in sizes or name in refused) and type(value) not in (set, frozenset)
        }
        return {"values": b64encode(data).decode(), "digests": large}

    def _restore_inputs(
        self, make_calls: Callable[[], object], recorded: dict[str, Any]
    ) -> list[str]:
        """Set the inputs that the calls were made with; return lines if this run had others."""
        variables = Dependencies(make_calls).variables
        values = differing_values(variables, b64decode(recorded["values"]))
        if values:
            restore_values(variables, encode_values(values)[0], ())
        keys = keys_by_name(
            {name: variables[name] for name in recorded["digests"] if name in variables}
        )
        mismatched = [name for name, key in keys.items() if key != recorded["digests"][name]]
        advice = "set them in make_calls, or draw from a seed"
        notes = {
            "are those of the recorded calls again, but what the program has made of the others "
            f"before is not: {advice}": values,
            f"are not what the calls were made with, and can't be set again; {advice}": mismatched,
        }
        return [
            f"this run gave other values to {', '.join(names)}; these {explanation}"
            for explanation, names in notes.items()
            if names
        ]

    def record_changes(self, edition: int, phase: int) -> None:
        """Record what the last call of ``make_calls`` has changed, for the calls of this *edition*.

        The record of the journal's current edition stays until the journal has the new one.
        """
        record, current = self._directory.run_record, self._directory.journal.edition
        current_digest = record.variables.get(f"{current}.{phase}")
        kept = {
            name: data
            for name, data in record.variables.items()
            if name.startswith(f"{current}.") and name != f"{edition}.{phase}"
        }
        if edition != current:
            for digest in {*disk.listing_if_any(self._files)}.difference(kept.values()):
                disk.remove(self._files / digest)
        if self._make_calls is not None:
            changes = self._changes_by(self._make_calls)
            data = json.dumps({**changes, "read": self._inputs_of(self._make_calls)}).encode()
            current_digest = sha256(data).hexdigest()
            write_if_changed(self._files / current_digest, data)
        record.variables = {
            **kept,
            **({f"{edition}.{phase}": current_digest} if current_digest else {}),
        }

    def restore(
        self, make_calls: Callable[[], object], phase: int, has_set_unrecorded: bool = False
    ) -> list[str]:
        """Give variables the values that *make_calls* of *phase* gave them in an earlier run.

        Return a line for each variable that can't get its value.  *has_set_unrecorded* says that
        this run has set the variables already that could not be recorded.
        """
        recorded = self._read_record(phase)
        if not recorded:
            return []
        restore_random_states(recorded["random"])
        refused = {} if has_set_unrecorded else dict(recorded["refused"])
        notes = []
        try:
            variables, values = _all_variables(make_calls), b64decode(recorded["values"])
            refused |= restore_values(variables, values, recorded["rebound"])
            notes = self._restore_inputs(make_calls, recorded["read"])
        except (EncodeError, RejectedResult) as error:
            refused["variables"] = str(error)
        return notes + [
            f"make_calls had set {name}, which this run does not get back ({reason}); set it "
            "outside of make_calls"
            for name, reason in refused.items()
        ]
