"""Receives the files that a lab sends to the user's program.

A file is either the *outcome* of a job (an output or a failure report), or a *question*.  The lab
runs no user code, so if the program has its own ``compare`` function, the lab sends it each pair of
outputs and asks whether they agree.  The lab resends a file until it is acknowledged.
"""

from __future__ import annotations

from typing import Any

from pyboinc import disk
from pyboinc.app.user_classes import UserClasses
from pyboinc.backends.lab.door_client import unpack
from pyboinc.errors import BackendError
from pyboinc.jobdir import JobDirectory
from pyboinc.jobdir.ownership import OUTCOME_NAME
from pyboinc.worker.isolated_validator import Validator


class Inbox:
    """Stores outcomes in the job directory's new/, and answers questions."""

    def __init__(self, directory: JobDirectory) -> None:
        self._directory = directory
        self._validator: Validator | None = None
        self._outcome_names: list[str] = []
        self._answers: dict[str, bool] = {}

    def acknowledgement(self) -> dict[str, Any]:
        """Return the fields that acknowledge the files last received, for the next request."""
        return {"received": self._outcome_names, "answers": self._answers}

    def receive(self, names_and_sizes: list[tuple[str, int]], data: bytes) -> None:
        """Process the files of one response; *data* holds their contents, one after another."""
        self._outcome_names, self._answers = [], {}
        start = 0
        for name, size in names_and_sizes:
            content = data[start : start + size]
            start += size
            if name.endswith(".question"):
                self._answers[name] = self._outputs_agree(content)
            else:
                self._store_outcome(name, content)
                self._outcome_names.append(name)

    def _store_outcome(self, name: str, content: bytes) -> None:
        if not OUTCOME_NAME.fullmatch(name):
            raise BackendError(
                f"the lab sent a file with the invalid name {name!r:.100}; tell its administrator"
            )
        new, old = self._directory.new, self._directory.old
        if not (new / name).exists() and not (old / name).exists():
            disk.publish(new / name, content)

    def _outputs_agree(self, question: bytes) -> bool:
        path, record = self._directory.path, self._directory.run_record
        if self._validator is None:
            self._validator = Validator(path, UserClasses(path), record.max_output)
        self._validator.add(record.modules)
        fields, outputs = unpack(question)
        first_size = fields["sizes"][0]
        return self._validator.same(outputs[:first_size], outputs[first_size:])
