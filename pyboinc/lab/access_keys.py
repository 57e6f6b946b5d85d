"""Creates, stores and checks the three kinds of credentials of a lab.

* The *word* is the password that office computers share.  It only lets a BOINC client fetch jobs.
* An *invitation* is a personal key for submitting jobs and reading their results.
* The *administrator's key* gives read access to everything.
"""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import Mapping
from hashlib import md5, sha256
from pathlib import Path
from typing import Any

from pyboinc import disk
from pyboinc.backends.served.keys import same_secret
from pyboinc.errors import ConfigurationError

OFFICE = "office"
"""The login name of every office computer; the word is its password."""

ADMINISTRATOR = ""
"""The placeholder that identifies the administrator in place of a person's name."""

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,39}", re.ASCII)
_MAX_BYTES = 1_000_000


class AccessKeys:
    """The credentials of the lab in the directory *path*, generated on first use."""

    def __init__(self, path: Path) -> None:
        self._file, self._invited_file = path / "lab.json", path / "people.json"
        contents = _read(self._file)
        if not contents:
            contents = {"format": 1, "word": secrets.token_hex(4), "key": secrets.token_hex(16)}
            _write(self._file, contents)
        if contents.get("format") != 1:
            raise ConfigurationError(
                f"{self._file} was written by a newer PyBOINC; upgrade this one"
            )
        self.word, self.administrator_key = str(contents["word"]), str(contents["key"])

    def is_office_login(self, name: str, password_hash: str) -> bool:
        """Return whether a BOINC client sent the office's login name and password."""
        expected = md5(f"{self.word}{OFFICE}".encode(), usedforsecurity=False).hexdigest()
        return name.lower() == OFFICE and same_secret(password_hash, expected)

    def name_of(self, key: str) -> str | None:
        """Return the owner of *key*: a person's name, :data:`ADMINISTRATOR`, or None if unknown."""
        if same_secret(key, self.administrator_key):
            return ADMINISTRATOR
        digest = _digest(key)
        invited = _read(self._invited_file)  # not cached: another process may add invitations
        for name, digests in invited.items():
            if any(same_secret(digest, known) for known in digests):
                return name
        return None

    def invite(self, name: str) -> str:
        """Create and return a new key for the person *name*.  Earlier keys stay valid."""
        if not _NAME.fullmatch(name):
            raise ConfigurationError(
                f"{name!r} can't be the name of a person here: use letters, digits, and - or _"
            )
        key = secrets.token_hex(16)
        invited = _read(self._invited_file)
        _write(self._invited_file, {**invited, name: [*invited.get(name, ()), _digest(key)]})
        return key

    def withdraw(self, name: str) -> None:
        """Revoke all keys of the person *name*."""
        invited = dict(_read(self._invited_file))
        if invited.pop(name, None) is None:
            known = ", ".join(sorted(invited)) or "nobody"
            raise ConfigurationError(f"there is no invitation for {name!r} (invited: {known})")
        _write(self._invited_file, invited)


def _write(path: Path, contents: Mapping[str, Any]) -> None:
    disk.publish(path, json.dumps(contents, indent=1).encode() + b"\n")
    path.chmod(0o600)


def _digest(key: str) -> str:
    return sha256(key.encode()).hexdigest()


def _read(path: Path) -> Mapping[str, Any]:
    try:
        contents: Mapping[str, Any] = json.loads(disk.read_bounded(path, _MAX_BYTES))
    except FileNotFoundError:
        return {}
    except ValueError:
        raise ConfigurationError(f"{path} is damaged: restore it from a backup") from None
    return contents
