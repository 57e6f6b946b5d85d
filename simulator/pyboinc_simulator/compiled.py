"""``python -m pyboinc_simulator.compiled``: earlier versions used it to compile the simulator.

The simulator is now plain Python.  The command remains so that existing scripts keep working.
"""

from __future__ import annotations

import argparse
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m pyboinc_simulator.compiled")
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--remove", action="store_true", help="remove what was compiled earlier")
    action.add_argument("--show", action="store_true", help="say which engine is used")
    if parser.parse_args(arguments).remove:
        shutil.rmtree(Path(sys.prefix, "pyboinc-simulator"), ignore_errors=True)
    else:
        print("Python; there is no compiled engine any more, and nothing to do")
    return 0


if __name__ == "__main__":
    sys.exit(main())
