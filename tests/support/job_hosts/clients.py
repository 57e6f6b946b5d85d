"""A fake BOINC client that starts real task processes in a slot, for tests of the slave half.

Like the real client, it exchanges messages with a task through a memory-mapped file.  Each channel
in that file begins with a byte that is nonzero while a message is unread.
"""

from __future__ import annotations

import mmap
import os
import re
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from job_hosts.computers import TIMEOUT
from pyboinc.slave.boinc_api import CHANNEL_SIZE, CHANNELS, without_reports

PROJECT = "127.0.0.1_test"


def until(happens: Callable[[], Any], seconds: float = TIMEOUT) -> Any:
    """Call *happens* until it returns a true value, and return that value.  Fail on timeout."""
    start = time.monotonic()
    while not (result := happens()):
        waited = time.monotonic() - start
        assert waited < seconds, "it did not happen"
        time.sleep(min(0.005 + waited / 20, 0.1))  # a long wait must leave the processor to others
    return result


class Client:
    """A client whose data directory is *data*, with one slot."""

    def __init__(self, data: Path) -> None:
        self.slot = data / "slots" / "0"
        self.project = data / "projects" / PROJECT
        self.slot.mkdir(parents=True)
        self.project.mkdir(parents=True)
        self.started: list[subprocess.Popen[str]] = []
        memory = self.slot / "boinc_mmap_file"
        memory.write_bytes(bytes(len(CHANNELS) * CHANNEL_SIZE))
        with open(memory, "r+b") as file:
            self._memory = mmap.mmap(file.fileno(), 0)
        self.tell()

    def tell(self, **fields: object) -> None:
        """Write *fields* to init_data.xml, in which a BOINC client describes the task."""
        values = {"wu_name": "pyb_1_0", "client_pid": os.getpid(), "slot": 0, **fields}
        lines = [f"<{name}>{value}</{name}>\n" for name, value in values.items()]
        text = "<app_init_data>\n" + "".join(lines) + "</app_init_data>\n"
        (self.slot / "init_data.xml").write_text(text)

    def give(self, name: str, data: bytes | None, physical: str | None = None) -> Path:
        """Create a file in the project's directory, link it into the slot, and return its path.

        *name* is its name in the slot, and *physical* its name in the project's directory.  For an
        output file, pass None as *data*: only the link is created.
        """
        place = self.project / (physical or f"pyb_1_0_{name}")
        if data is not None:
            place.write_bytes(data)
        link = f"<soft_link>../../projects/{PROJECT}/{place.name}</soft_link>\n"
        (self.slot / name).write_text(link)
        return place

    def start(
        self, command: Sequence[str], environment: Mapping[str, str] | None = None
    ) -> subprocess.Popen[str]:
        """Start the task."""
        self._memory[:] = bytes(len(self._memory))
        process = subprocess.Popen(
            command,
            cwd=self.slot,
            env=environment,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.started.append(process)
        return process

    def ended(self, process: subprocess.Popen[str]) -> tuple[int, str]:
        """Wait for *process* to end, and return its exit status and the stderr that users see."""
        _, stderr = process.communicate(timeout=TIMEOUT)
        return process.returncode, without_reports(stderr)

    def send(self, text: str, channel: str = "process_control_request") -> None:
        """Send *text* to the task once it has read the last message."""
        start = CHANNELS.index(channel) * CHANNEL_SIZE
        until(lambda: not self._memory[start])
        data = text.encode() + b"\0"
        self._memory[start + 1 : start + 1 + len(data)] = data
        self._memory[start] = 1

    def receive(self, channel: str = "app_status") -> str | None:
        """Return the task's message, if any."""
        start = CHANNELS.index(channel) * CHANNEL_SIZE
        if not self._memory[start]:
            return None
        text = self._memory[start + 1 : start + CHANNEL_SIZE].partition(b"\0")[0].decode()
        self._memory[start] = 0
        return text

    def is_unread(self, channel: str) -> bool:
        """Say whether the task has not taken the last message yet."""
        return bool(self._memory[CHANNELS.index(channel) * CHANNEL_SIZE])

    def status(self) -> dict[str, float] | None:
        """Return the times and the fraction that the task has reported, if it has."""
        text = self.receive()
        return None if text is None else {k: float(v) for k, v in re.findall("<(.*?)>(.*?)<", text)}

    def close(self) -> None:
        """End what is still running."""
        for process in self.started:
            if process.poll() is None:
                process.kill()
            process.communicate(timeout=TIMEOUT)
