"""Starts the processes of a probe, and resumes the job in its slot after each interruption."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from pyboinc import disk
from pyboinc.errors import RejectedResult
from pyboinc.slave import FILES_DIRECTORY, INPUT, OUTPUT
from pyboinc.slave.files import unpack
from pyboinc.slave_detection import IN_SLOT
from pyboinc.worker import processes
from pyboinc.worker.slots import STDERR
from pyboinc_simulator.probes.probe import Interruption, Observation, Probe, ProbeOrder, Step, Trait

HASH_SEED = 1
"""The PYTHONHASHSEED of a simulation's slaves; it is fixed, so that runs can be repeated."""

_MAX_STDERR_BYTES = 1 << 16


@dataclass(frozen=True)
class ProbeResult:
    """How a probed job ended, and what each of its processes was seen to do.

    ``exit_code`` is -N for signal N, and None if the job did not end in time.
    """

    output: bytes | None
    exit_code: int | None
    stderr: str
    processes: tuple[tuple[Observation, ...], ...]

    def observed(self, kind: str) -> list[Observation]:
        return [one for process in self.processes for one in process if one.kind == kind]


@dataclass(frozen=True)
class ProbedJob:
    """A job to probe: the script *slave* in the zip file *archive*, and its serialized *input*.

    *users_directory* has the program's files.  *environment* is that of the job's processes.
    *debugger* has the descriptors on which a ``breakpoint()`` reads and writes.
    """

    archive: str
    slave: str
    input: bytes
    max_output: int
    users_directory: str
    environment: Mapping[str, str]
    timeout: float | None = None
    debugger: tuple[int, int] | None = None

    def run(self, probe: Probe, directory: Path) -> ProbeResult:
        """Run the job as *probe* says, in a new slot in the empty *directory*."""
        slot = directory / "slot"
        slot.mkdir()
        (slot / INPUT).write_bytes(self.input)
        unpack(self.archive, self.archive.removesuffix(".zip"))
        seen: list[tuple[Observation, ...]] = []
        for interruption in (*probe.interruptions, None):
            (slot / OUTPUT).unlink(missing_ok=True)
            exit_code = self._run_process(probe, interruption, slot)
            seen.append(_take_observations(directory / "observations"))
            if not any(one.kind == Step.KILLED for one in seen[-1]):
                break
        output = None
        if exit_code == 0:
            with suppress(FileNotFoundError, RejectedResult):
                output = disk.read_bounded(slot / OUTPUT, self.max_output)
        with (slot / STDERR).open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - _MAX_STDERR_BYTES))
            stderr = file.read().decode("utf-8", "replace")
        return ProbeResult(output, exit_code, stderr, tuple(seen))

    def _run_process(
        self, probe: Probe, interruption: Interruption | None, slot: Path
    ) -> int | None:
        order = ProbeOrder(
            slot=str(slot),
            program_directory=self.archive.removesuffix(".zip"),
            slave=self.slave,
            max_output=self.max_output,
            users_directory=self.users_directory,
            traits=probe.traits,
            interruption=interruption,
            observations_file=str(slot.with_name("observations")),
            debugger=self.debugger,
            parent=os.getpid(),
        )
        hash_seed = HASH_SEED + (1 + probe.repetition if Trait.HASH_SEED in probe.traits else 0)
        environment = {**self.environment, "PYTHONHASHSEED": str(hash_seed), IN_SLOT: str(slot)}
        environment |= {"HOME": str(slot / FILES_DIRECTORY), "TMPDIR": str(slot)}
        with (slot / STDERR).open("wb") as stderr:
            process = processes.start_python(
                "a probe",
                *("-m", "pyboinc_simulator.probes.probe_process", json.dumps(order)),
                cwd=slot,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=stderr,
                pass_fds=self.debugger or (),
            )
        try:
            return process.wait(self.timeout)
        except subprocess.TimeoutExpired:
            return None
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # with what the slave has started
            process.wait()


def _take_observations(file: Path) -> tuple[Observation, ...]:
    try:
        lines = file.read_text().splitlines()
    except FileNotFoundError:
        return ()
    file.unlink()
    return tuple(Observation(*json.loads(line)) for line in lines)
