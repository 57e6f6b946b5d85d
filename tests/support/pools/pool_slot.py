"""Builds the archive of a pool's job by hand.

The archive's directory ``.parts`` has ``about`` (the manifest, which says how to import the
script), ``state`` (the pickled function and variables), ``things`` (the functions and classes that
the calls refer to), ``checks`` (what the import must give), the user's ``files``, and a ``library``
with PyBOINC's own code.  The directories above the script are all named ``_``, which hides their
real names from volunteers.
"""

from __future__ import annotations

import pickle
import zipfile
from collections.abc import Mapping
from pathlib import Path

from job_hosts.slot_python import PACKAGE

from pyboinc import codec
from pyboinc.slave.calls.state_checks import ExpectedState

MANIFEST = {
    "job_directory": "_/_",
    "working_directory": ".",
    "script": "fit.py",
    "package": "",
    "arguments": ["2"],
    "modules": {"settings": "../lib/settings.py"},
    "import_path": [".", "../lib"],
    "packages": ["plotted_by_others"],
    "name": "area",
    "environment": {"TZ": "UTC"},
    "generator_states": {},
    "executable": [],
    "local_files": b"",
    "available_files": b"",
    "inherited_variables": {},
    "hidden_names": [],
    "imports": {},
}

ASSIGNED_VARIABLES = {("__main__", "title"): "home", ("settings", "scale"): 7}
"""The variables that the submitting program has assigned, by (module, name)."""

STATE = b"\x80\x02c__main__\narea\nN\x86" + pickle.dumps(ASSIGNED_VARIABLES, 2)[2:-1] + b"\x86."
"""A hand-written pickle of ``((area, None), ASSIGNED_VARIABLES)``; None is the initializer."""


def write_archive(
    slot: Path, script: str, manifest: dict, members: Mapping[str, bytes] = {}
) -> None:
    """Write ``archive.zip``, whose jobs call the function ``area`` of *script*."""
    parts = {
        "about": codec.encode(manifest, "it", codec.Registry({})),
        "state": STATE,
        "things": pickle.dumps((({}, []), {}), 2),
        "checks": pickle.dumps(ExpectedState({}, {}, {}, recursion_limit=0, update_count=0), 2),
        "files/_/_/fit.py": script.encode(),
        "files/_/_/data/factor.txt": b"3",
        "files/_/lib/settings.py": b"scale = size = 1\n",
    }
    for path in PACKAGE.rglob("*.py"):
        name = path.relative_to(PACKAGE).as_posix()
        if name.startswith(("slave/", "codec/", "system/")) or "/" not in name:
            parts["library/pyboinc/" + name] = path.read_bytes()
    with zipfile.ZipFile(str(slot / "archive.zip"), "w") as archive:
        for name, data in parts.items():
            archive.writestr(".parts/" + name, data)
        for name, data in members.items():
            archive.writestr(name, data)
        archive.writestr("job.py", (PACKAGE / "slave/calls/begin.py").read_bytes())
