"""Runs a slave and opens pdb if it fails, for ``replay --pdb``.

python -m pyboinc.cli.replay_debugger ARCHIVE SLAVE
"""

from __future__ import annotations

import pdb
import sys
from types import TracebackType

from pyboinc.slave import runner as slave_runner


def debug(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
    sys.__excepthook__(kind, error, trace)
    if trace is not None:
        pdb.post_mortem(trace)


if __name__ == "__main__":
    sys.excepthook = debug
    sys.exit(slave_runner.main(sys.argv[1:]))
