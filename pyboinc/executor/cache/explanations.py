"""Tells the user why calls are recomputed, and what would avoid that."""

from __future__ import annotations

import json
import sys
from collections.abc import Collection, Sized
from pathlib import Path

from pyboinc.executor.cache.change_finder import FoundChange
from pyboinc.executor.cache.earlier_results import EarlierResults
from pyboinc.executor.function_version import VersionHeader, changed_dependencies
from pyboinc.executor.local.function_snapshot import FunctionSnapshot
from pyboinc.executor.program_calls import PoolCall
from pyboinc.jobs.jobdir.archive_store import write_if_changed
from pyboinc.jobs.jobdir.paths import PARTS_DIRECTORY
from pyboinc.reuse.keys.function_keys import display_name
from pyboinc.reuse.keys.object_keys import OWN_PART
from pyboinc.utils.filesystem import disk
from pyboinc.utils.introspection.user_code import users_file
from pyboinc.utils.messages.formatting import shorten_list

_MAX_NAMES_SHOWN = 3


def explain_changes(changes: Collection[FoundChange]) -> str:
    """Return a note about the *changes* that have made cached results outdated."""
    first, *others = dict.fromkeys(change.phrase for change in changes)
    more = f", and {len(others):,} more" if others else ""
    note = f"{first}{more}: calls that used it are recomputed"
    if any(change.is_inherited for change in changes):
        note += ", and so are later calls of their workers, which may have kept it in memory"
    return note


class CacheMissExplainer:
    """Explains why calls of *function* have other keys than in the last run."""

    def __init__(self, function: FunctionSnapshot, earlier: EarlierResults) -> None:
        self._function = function
        self._earlier = earlier
        self._changed_arguments = self._compare_first_arguments()
        self._last_plain_hashes = self._exchange_hashes(
            "plain-arguments", function.pickler.constant_arguments.first_hashes
        )

    def explain(self, calls: Collection[PoolCall]) -> str | None:
        """Return a note on why the *calls* miss the cache, or None if the miss is expected."""
        function = self._function
        if function.pickler.has_shared_memory:
            return (
                f"{function.name}() is recomputed: it uses memory that processes share "
                "(to cache its calls, pass and return plain values)"
            )

        # Several functions may have the same name, so compare with the most similar one.
        last_versions = self._earlier.stored.last_function_versions(function.name)
        changes = [changed_dependencies(last, function.version) for last in last_versions]
        changed = min(changes, key=len, default=None) or self._changed_arguments
        # The entry for PyBOINC itself has a fixed hash, so it is never the cause.
        changed = [name for name in changed if name != OWN_PART]
        is_unedited = (
            bool(users_file(sys.modules["__main__"]))  # edits in a notebook are not known
            and _program_of(function.version) in map(_program_of, last_versions)
            and not any(name.startswith("package ") for name in changed)
        )

        if changed:
            reason = self._explain_changed(changed)
        elif is_unedited and not any(self._earlier.has_key(call.key) for call in calls):
            reason = self._explain_other_arguments()
        else:
            return None
        remedies = _advice_on_tables(changed)
        if is_unedited:
            remedies.append(
                "if that is not intended, seed random numbers and avoid temporary names "
                "and time stamps"
            )
        return f"{reason} ({'; '.join(remedies)})" if remedies else reason

    def _explain_other_arguments(self) -> str:
        """Name the changed arguments that all calls share, or else say that the calls differ."""
        arguments = self._function.pickler.constant_arguments
        if changed := arguments.changed_since(self._last_plain_hashes):
            return self._explain_changed(changed)
        return f"{self._function.name}() is computed for other arguments than in the last run"

    def _explain_changed(self, changed: list[str]) -> str:
        name = self._function.name
        # The function itself is listed as changed too; name it only if nothing else has changed.
        root_causes = [dependency for dependency in changed if dependency != name] or changed
        names = shorten_list(list(dict.fromkeys(map(display_name, root_causes))), _MAX_NAMES_SHOWN)
        return f"{name}() is recomputed: since the last run {names} changed"

    def _compare_first_arguments(self) -> list[str]:
        """Save the hashes of the first call's arguments; return the arguments that changed."""
        current = self._function.pickler.first_arguments
        previous = self._exchange_hashes("arguments", current)
        return [name for name in current if previous.get(name) != current[name]]

    def _exchange_hashes(self, kind: str, current: dict[str, str]) -> dict[str, str]:
        """Save the *current* hashes, and return the last run's (*current* if it saved none).

        *kind* begins the name of the file in which they are stored.
        """
        if not current or self._earlier.stored.directory.read_only:
            return current
        header = VersionHeader.of(self._function.version)
        file_name = f"{kind}-{header.function_digest}-{header.number}"
        path = Path(self._function.state_directory, PARTS_DIRECTORY, file_name)
        previous = json.loads(path.read_bytes()) if path.exists() else current
        disk.make_directory(path.parent)
        write_if_changed(path, json.dumps(current).encode())
        return previous


def _program_of(version: str) -> str:
    return VersionHeader.of(version).program_digest


def _advice_on_tables(changed: list[str]) -> list[str]:
    """Return advice if one of the *changed* variables is a collection, such as a global table.

    All calls depend on the whole table, even if each of them looks up only one row.
    """
    for name in changed:
        module, _, variable = name.rpartition(".")
        value = getattr(sys.modules.get(module), "__dict__", {}).get(variable)
        if isinstance(value, Sized) and not isinstance(value, str | bytes | type):
            return [f"if a call needs only a part of {variable}, pass that part as an argument"]
    return []
