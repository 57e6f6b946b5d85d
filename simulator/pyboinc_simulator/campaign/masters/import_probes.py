"""Lets the masters of a simulation share the result of ``pyboinc/worker/import_probe.py``.

That probe starts an interpreter and imports the slave's modules.  It depends only on an archive,
whose name is its digest.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from pyboinc import process_hooks
from pyboinc.master.reporting import slave_reports


def share_import_probes(directory: Path) -> None:
    """Make this master keep the results of its probes in *directory*, and reuse those there."""

    def probe_once(
        probe: Callable[..., bytes], job_directory: Path, archive: Path, *names: str
    ) -> bytes:
        file = directory / sha256(repr((archive.name, names)).encode()).hexdigest()
        with process_hooks.UNOBSERVED, suppress(FileNotFoundError):
            return file.read_bytes()
        report = probe(job_directory, archive, *names)
        with process_hooks.UNOBSERVED:
            directory.mkdir(exist_ok=True)
            partial_file = file.with_suffix(f".{os.getpid()}")
            partial_file.write_bytes(report)
            partial_file.rename(file)
        return report

    process_hooks.wrap(slave_reports, "variables_in_slave", probe_once)
