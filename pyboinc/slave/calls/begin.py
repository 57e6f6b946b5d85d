"""The entry point of an ``Executor`` job: runs its calls with the PyBOINC shipped in the archive.

This file is put at the top of a pool's archive, as its slave.  The archive's ``.parts/library`` has
the PyBOINC version that submitted the calls.  The PyBOINC installed on the host may be years older,
and is used only to read the input and write the output.
"""

from __future__ import annotations

import os
import sys

from pyboinc import slave

_ARCHIVE = os.path.dirname(os.path.abspath(__file__))


def _imported_pyboinc_modules() -> list[str]:
    return [name for name in sys.modules if name.partition(".")[0] == "pyboinc"]


def _main() -> None:
    job = slave.current()
    job_input = job.get_input()
    # Hide the host's PyBOINC, so that `import pyboinc` finds the archive's.
    host_modules = {name: sys.modules.pop(name) for name in _imported_pyboinc_modules()}
    sys.path.insert(0, os.path.join(_ARCHIVE, ".parts", "library"))
    try:
        from pyboinc.slave.calls.call_runner import run_calls

        output = run_calls(job, job_input, _ARCHIVE)
    finally:
        for name in _imported_pyboinc_modules():
            del sys.modules[name]
        sys.modules.update(host_modules)
    job.return_output(output)


if __name__ == "__main__":
    _main()
