"""Records what `pyboinc setup` does to a project, so that `--remove` can undo it.

The record is written before anything is changed, so `--remove` can also undo an interrupted run.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from hashlib import sha256
from pathlib import Path

from pyboinc.backends.boinc.setup.xml_text import Edit
from pyboinc.errors import ConfigurationError

RECORD_FILE = "setup.json"
FORMAT = 1


@dataclass
class SetupRecord:
    """What `pyboinc setup` has changed; file names are relative to the project.

    The fields are those of the file ``setup.json``.
    """

    app: str
    #: for each XML file the edits made in it
    edits: dict[str, list[Edit]] = field(default_factory=dict)
    #: for each file of PyBOINC's the SHA-256 of every content that it has had
    files: dict[str, list[str]] = field(default_factory=dict)
    #: the directories that were made
    directories: list[str] = field(default_factory=list)
    #: for each file and directory whose mode was changed the old mode
    modes: dict[str, int] = field(default_factory=dict)
    #: for each backup the name of the original file
    backups: dict[str, str] = field(default_factory=dict)
    #: for each edited file of the project the SHA-256 of every content that was written into it
    texts: dict[str, list[str]] = field(default_factory=dict)
    #: the app, the platforms and the versions that were added to the project's database
    registered: list[str] = field(default_factory=list)

    def has_written(self, name: str, data: bytes) -> bool:
        """Return whether `pyboinc setup` has ever written *data* into its file *name*."""
        return sha256(data).hexdigest() in self.files.get(name, [])

    def to_json(self) -> bytes:
        """Return the content of the record's file."""
        return (json.dumps({"format": FORMAT, **asdict(self)}, indent=1) + "\n").encode()


def load_record(folder: Path) -> SetupRecord | None:
    """Return the record in *folder*, PyBOINC's directory in a project, or None."""
    path = folder / RECORD_FILE
    try:
        fields = json.loads(path.read_text("utf-8"))
        if fields.pop("format") != FORMAT:
            raise ConfigurationError(
                f"{path} was written by a newer PyBOINC: use that one, or a newer one"
            )
        fields.pop("built", None)  # written by an earlier PyBOINC; the same files are in `files`
        edits = {name: [Edit(*edit) for edit in edits] for name, edits in fields["edits"].items()}
        return SetupRecord(**{**fields, "edits": edits})
    except FileNotFoundError:
        return None
    except ConfigurationError:
        raise  # otherwise the next clause would catch it, because it is a ValueError, too
    except (ValueError, KeyError, TypeError, AttributeError):
        raise ConfigurationError(
            f"{path} is damaged; remove it, and `pyboinc setup` finds anew what is there (what it "
            "has added to config.xml and project.xml must then be taken out by hand)"
        ) from None
