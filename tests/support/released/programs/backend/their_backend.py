"""A backend as somebody wrote it for 320ff60: jobs are done here, whenever a master waits.

It has what the Protocol ``pyboinc.backends.Backend`` asked for then, and nothing else.
"""

import json
import os

from pyboinc import codec
from pyboinc.backends import Attempt, Counts


class TheirBackend:
    def __init__(self, directory, settings):
        self.first_errors = []
        self._directory = directory
        self._jobs = self._done = 0
        rows = {row.name: [row.value, row.origin] for row in settings.describe()}
        (directory.path / "settings.json").write_text(json.dumps(rows))

    def begin_batch(self, token):
        return "1"

    def submit(self, first, last):
        self._jobs = max(self._jobs, last)

    def start(self):
        pass

    def wait(self, timeout):
        for call in self._directory.spool.calls(0, self._jobs):
            arrival = self._directory.outcome(call.sequence, "out")
            self._done = call.sequence + 1
            if (self._directory.old / arrival.file).exists():
                continue
            number = codec.decode(self._directory.spool.data(call), codec.Registry({}))
            unfinished = self._directory.new / f".{arrival.file}.tmp"
            unfinished.write_bytes(codec.encode(number**2, "output"))
            os.rename(unfinished, self._directory.new / arrival.file)

    def counts(self):
        return Counts(total=self._jobs, queued=self._jobs - self._done, done=self._done)

    def describe(self, name):
        return (Attempt(0, "here", "success"),)

    def retried(self):
        return iter(())

    def reissue(self, sequences, unless_there=False):
        for sequence in sequences:
            path = self._directory.old / self._directory.outcome(sequence, "out").file
            path.unlink(missing_ok=True)

    def use_program(self, slave, digest):
        pass

    def cancel(self):
        return 0

    def close(self):
        pass
