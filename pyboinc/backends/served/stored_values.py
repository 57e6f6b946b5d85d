"""The few strings that a served project must remember across restarts, kept in its database."""

from __future__ import annotations

from pyboinc.backends.local.store import Store


class StoredValues:
    """A key-value table; changes are written by the next commit of *store*."""

    URL_NAME = "word"  # the random last part of the project's URL
    SECRET_URLS_SINCE = "secrets_since"  # the time since which the URLs of inputs have a secret
    SCRIPT_DIGEST = "program"  # of the generated script that clients run
    SCRIPT_VERSION = "version"

    def __init__(self, store: Store) -> None:
        self._store = store
        store.execute("create table if not exists served (name text primary key, value)")
        self._values = dict(store.execute("select name, value from served"))

    def set(self, key: str, value: str) -> None:
        self._values[key] = value
        sql = "insert or replace into served values (?, ?)"
        self._store.stage_statement(("served", key), sql, (key, value))

    def setdefault(self, key: str, default: str) -> str:
        """Return the value of *key*, first setting it to *default* if there is none."""
        if key not in self._values:
            self.set(key, default)
        return str(self._values[key])
