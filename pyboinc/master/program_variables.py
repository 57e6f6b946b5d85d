"""Records the variables that ``make_calls`` sets, for later runs that skip calling it.

Records are kept per *phase* (one call of ``pyboinc_master``) and *edition* (the calls made by one
version of the program).  A variable's *key* is a digest of its value, or else its identity.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from hashlib import sha256
from typing import Any

from pyboinc import disk
from pyboinc.errors import EncodeError, RejectedResult
from pyboinc.jobdir import JobDirectory
from pyboinc.jobdir.stored_files import read_verified, write_if_changed
from pyboinc.reuse.dependencies import Dependencies, Variable, belongs_to_user
from pyboinc.reuse.process_settings import process_settings
from pyboinc.reuse.random_states import random_states, restore_random_states
from pyboinc.reuse.variable_values import (
    Snapshot,
    differing_values,
    encode_values,
    is_digest,
    keys_by_name,
    may_hold_inputs,
    restore_values,
    with_sharing_variables,
)

_MAX_INPUT_BYTES = 2**20
"""The maximum total size recorded for variables that ``make_calls`` only reads."""


def _all_variables(make_calls: Callable[[], object]) -> dict[str, Variable]:
    """Return everything that *make_calls* may change: variables and process-wide settings."""
    return {**Dependencies(make_calls).variables, **process_settings()}


class ProgramVariables:
    """Saves and restores the variables that each phase's ``make_calls`` changed.

    A record also holds the state of the random generators after the calls, and the inputs of
    ``make_calls``: the numbers and collections that it read.  The next run may compute different
    inputs, because the program draws them at random or because handlers moved the files in a list.

    Each record can be megabytes long, so it is a separate file, referenced from ``run.json``.
    """

    def __init__(self, directory: JobDirectory) -> None:
        self._directory = directory
        self._records_directory = directory.state / "variables"
        self._make_calls: Callable[[], object] | None = None
        self._keys_before: dict[str, str] = {}
        # An id can be reused, but only after the original object has been freed.
        self._ids_before: dict[str, int] = {}
        self._snapshot: Snapshot | None = None

    def remember_values(self, make_calls: Callable[[], object], may_undo: bool = False) -> None:
        """Note the state of all variables just before *make_calls* is called.

        If *may_undo* is true, their values are saved too, so that :meth:`undo` can restore them.
        """
        # An executor's own function sets none of the user's variables, so it is not tracked.
        self._make_calls = make_calls if belongs_to_user(make_calls) else None
        self._snapshot = None
        if self._make_calls is not None:
            variables = _all_variables(self._make_calls)
            self._keys_before = keys_by_name(variables)
            self._ids_before = {name: id(variable.value) for name, variable in variables.items()}
            self._snapshot = Snapshot(variables) if may_undo else None

    def have_unrecordable(self, phase: int) -> bool:
        """Whether an earlier run set variables that can't be recorded, such as an open file."""
        return bool(self._read_record(phase).get("refused"))

    def _read_record(self, phase: int) -> dict[str, Any]:
        """Return an earlier run's record for *phase*, or an empty dict if there is none."""
        name = f"{self._directory.journal.edition}.{phase}"
        digest = self._directory.run_record.variables.get(name)
        if digest is None:
            return {}
        data = read_verified(self._records_directory / digest, digest, "what make_calls has set")
        recorded: dict[str, Any] = json.loads(data)
        return recorded

    def undo(self, phase: int) -> list[str]:
        """Undo what ``make_calls`` set in this run, because its calls were discarded.

        Then restore what it set when it made the recorded calls.  Return a warning for each
        variable that cannot be restored.
        """
        # Without a function, record_changes() keeps the old record.
        make_calls, self._make_calls = self._make_calls, None
        if make_calls is None:
            return []
        assert self._snapshot is not None, "remember_values was not told that it may be undone"
        refused = self._snapshot.restore(_all_variables(make_calls))
        notes = [
            f"make_calls was called for other inputs than before, and has changed {name}, which "
            f"can't be undone ({reason}); set it outside of make_calls"
            for name, reason in refused.items()
        ]
        return notes + self.restore(make_calls, phase)

    def are_as_recorded(self, phase: int) -> bool:
        """Whether ``make_calls`` set the same values as in the recorded run, if there was one.

        If the values match, the random generators are also restored to their recorded states.
        """
        recorded = self._read_record(phase)
        if self._make_calls is None or not recorded:
            return True
        if self._changes_by(self._make_calls)["values"] != recorded["values"]:
            return False
        restore_random_states(recorded["random"])
        return True

    def _changes_by(self, make_calls: Callable[[], object]) -> dict[str, Any]:
        """Return what *make_calls* changed, in the format of a record."""
        variables = _all_variables(make_calls)
        keys = keys_by_name(variables)
        changed = {name for name, _ in keys.items() - self._keys_before.items()}
        # There is no way to tell whether a generator or open file was advanced, so assume it was.
        changed |= {
            name
            for name, variable in variables.items()
            if not is_digest(keys[name]) and issubclass(type(variable.value), Iterator)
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
        """Return the inputs that *make_calls* could read but left unchanged, in record format.

        A large input is represented by its digest.  A large set is omitted, because its digest
        differs from process to process.
        """
        variables = Dependencies(make_calls).variables
        unchanged = keys_by_name(variables).items() & self._keys_before.items()
        digests = {name: key for name, key in sorted(unchanged) if is_digest(key)}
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
        """Restore the inputs of the recorded calls; return warnings if this run's differed."""
        variables = Dependencies(make_calls).variables
        values = differing_values(variables, b64decode(recorded["values"]))
        if values:
            restore_values(variables, encode_values(values)[0], ())
        keys = keys_by_name(
            {name: variables[name] for name in recorded["digests"] if name in variables}
        )
        mismatched = [name for name, key in keys.items() if key != recorded["digests"][name]]
        advice = "set them in make_calls, or draw from a seed"
        notes = []
        if values:
            notes.append(
                f"this run gave other values to {', '.join(values)}; these were set back to what "
                "the calls were made with, as handlers get all results again. To avoid that, "
                f"{advice}"
            )
        if mismatched:
            notes.append(
                f"this run gave other values to {', '.join(mismatched)}; these are not what the "
                f"calls were made with, and can't be set again; {advice}"
            )
        return notes

    def record_changes(self, edition: int, phase: int) -> None:
        """Record what the latest call of ``make_calls`` changed, under *edition*.

        The current edition's record is kept until the journal has switched to the new edition.
        """
        record, current = self._directory.run_record, self._directory.journal.edition
        current_digest = record.variables.get(f"{current}.{phase}")
        kept = {
            name: digest
            for name, digest in record.variables.items()
            if name.startswith(f"{current}.") and name != f"{edition}.{phase}"
        }
        if edition != current:
            stored = set(disk.listing_if_any(self._records_directory))
            for digest in stored.difference(kept.values()):
                disk.remove(self._records_directory / digest)
        if self._make_calls is not None:
            changes = self._changes_by(self._make_calls)
            data = json.dumps({**changes, "read": self._inputs_of(self._make_calls)}).encode()
            current_digest = sha256(data).hexdigest()
            write_if_changed(self._records_directory / current_digest, data)
        if current_digest:
            kept[f"{edition}.{phase}"] = current_digest
        record.variables = kept

    def restore(
        self, make_calls: Callable[[], object], phase: int, has_set_unrecorded: bool = False
    ) -> list[str]:
        """Restore the variables that *make_calls* set for *phase* in an earlier run.

        Return a warning for each variable that cannot be restored.  *has_set_unrecorded* means that
        this run has already set the variables that could not be recorded.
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
