"""Records what `pyboinc setup` does to a project, so that `--remove` can undo it.

The record is written before anything is changed, so `--remove` can also undo an interrupted run.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from hashlib import sha256
from pathlib import Path

from pyboinc.backends.boinc.xml_elements import Edit
from pyboinc.errors import ConfigurationError

RECORD_FILE = "setup.json"
_FORMAT_VERSION = 1
_JSON_KEYS = {"installed_digests": "files", "edited_digests": "texts"}


@dataclass
class SetupRecord:
    """The changes made by `pyboinc setup`, as stored in ``setup.json``.

    File names are relative to the project.
    """

    app: str
    #: XML file -> the edits made to it
    edits: dict[str, list[Edit]] = field(default_factory=dict)
    #: file that PyBOINC installed -> SHA-256 of every version written
    installed_digests: dict[str, list[str]] = field(default_factory=dict)
    #: the directories that were created
    directories: list[str] = field(default_factory=list)
    #: path whose mode was changed -> original mode
    modes: dict[str, int] = field(default_factory=dict)
    #: backup file -> the file that it is a copy of
    backups: dict[str, str] = field(default_factory=dict)
    #: project file that PyBOINC edited -> SHA-256 of every version written
    edited_digests: dict[str, list[str]] = field(default_factory=dict)
    #: what was added to the database, as "APP", "platform NAME" and "VERSION/PLATFORM"
    registered: list[str] = field(default_factory=list)

    def has_written(self, name: str, data: bytes) -> bool:
        """Return whether `pyboinc setup` ever installed *data* as the file *name*."""
        return sha256(data).hexdigest() in self.installed_digests.get(name, [])

    def to_json(self) -> bytes:
        fields = {_JSON_KEYS.get(name, name): value for name, value in asdict(self).items()}
        return (json.dumps({"format": _FORMAT_VERSION, **fields}, indent=1) + "\n").encode()


def load_record(directory: Path) -> SetupRecord | None:
    """Load the record from the project's *directory* ``pyboinc/``; None if there is none."""
    path = directory / RECORD_FILE
    try:
        fields = json.loads(path.read_text("utf-8"))
        if fields.pop("format") != _FORMAT_VERSION:
            raise ConfigurationError(f"{path} was written by a newer PyBOINC; upgrade this one")
        fields.pop("built", None)  # written by an earlier PyBOINC; the same files are in `files`
        for name, pairs in fields["edits"].items():
            fields["edits"][name] = [Edit(before, after) for before, after in pairs]
        field_names = {key: name for name, key in _JSON_KEYS.items()}
        return SetupRecord(**{field_names.get(key, key): value for key, value in fields.items()})
    except FileNotFoundError:
        return None
    except ConfigurationError:
        raise  # it is also a ValueError, which the next clause would catch
    except (ValueError, KeyError, TypeError, AttributeError):
        raise ConfigurationError(
            f"{path} is damaged; remove it, and `pyboinc setup` starts a new record (its earlier "
            "additions to config.xml and project.xml can then only be removed by hand)"
        ) from None
