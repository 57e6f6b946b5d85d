"""The simulator's probes, forked from a process that is as one is before it has read its order.

Python's start and imports are most of what a probe costs, and one check may run dozens.  The rest
is as for a user: a probe is a process and a session of its own, with the same hash seed,
environment and modules, and imports the job's packages by itself.  Only its parent is another one.

    python -P probes.py CONTROL

It ends when the other end of CONTROL, a socket, is closed.
"""

import gc
import json
import marshal
import os
import runpy
import sys
from types import ModuleType

from pyboinc_simulator.probes import probe_process
from pyboinc_simulator.probes.probe import ProbeOrder

del sys.modules[probe_process.__name__]  # which is __main__ in a probe
OF_A_PROBE = set(sys.modules)

sys.path.insert(0, os.path.dirname(os.path.dirname(__file__)))
from launching import compiled_library, forking  # noqa: E402

del sys.path[0]
compiled_library.install()


def become(message, descriptors):
    """Be the probe that was asked for; its lifeline and stderr are the *descriptors*."""
    encoded_order, workdir, environ = marshal.loads(message)
    os.setsid()
    os.chdir(workdir)
    lifeline, stderr = descriptors
    for number, descriptor in enumerate([lifeline, os.open(os.devnull, os.O_WRONLY), stderr]):
        os.dup2(descriptor, number)
    forking.close_from(3)
    os.environ.clear()
    os.environ.update(environ)
    for name in sys.modules.keys() - OF_A_PROBE:
        del sys.modules[name]
    order = ProbeOrder(*json.loads(encoded_order))._replace(parent=os.getppid())
    sys.argv[:] = "-m", json.dumps(order)
    sys.orig_argv[:] = sys.executable, "-P", "-m", probe_process.__name__, encoded_order
    sys.modules["__main__"] = ModuleType("__main__")
    try:
        runpy._run_module_as_main(probe_process.__name__)
    except BaseException:  # noqa: BLE001 # never return into the forking code
        sys.excepthook(*sys.exc_info())
    os._exit(1)


if __name__ == "__main__":
    gc.freeze()
    forking.Forking(become, int(sys.argv[1])).serve()
