"""Keepers, forked from a process that is as one is before it has read its arguments.

Python's start and imports are half of what a keeper costs, and tests start two for each run.  The
rest is as for a user: a keeper is a process and a session of its own, with the same environment,
arguments and modules, and forks its fork server by itself.  Only its parent is another one.

    python -P keepers.py CONTROL

It ends when the other end of CONTROL, a socket, is closed.
"""

import marshal
import os
import sys
from importlib import import_module

from pyboinc.worker import forkserver
from pyboinc.worker.boot import main

del sys.modules["pyboinc.worker.boot"]  # which is __main__ in a keeper
OF_A_KEEPER = set(sys.modules)

IMPORTED_BY = {
    "dataclasses": "dataclasses",  # which most programs have preloaded
    "pyboinc_simulator.probes.preload": "json typing pathlib tempfile subprocess urllib.parse",
}
"""Slow standard modules, by the module that imports them.  The second imports the first, too."""

PRELOADED = {}
for importer, names in IMPORTED_BY.items():
    for name in names.split():
        import_module(name)
    PRELOADED[importer] = {name: sys.modules[name] for name in sys.modules.keys() - OF_A_KEEPER}
for name in sys.modules.keys() - OF_A_KEEPER:
    del sys.modules[name]


class Importing:
    """Stands in for importlib in a fork server: to import these modules takes up to 80 ms."""

    @staticmethod
    def import_module(name):
        """Import a module that is to be preloaded."""
        sys.modules.update(PRELOADED.get(name, {}) | sys.modules)
        return import_module(name)


forkserver.importlib = Importing

sys.path.insert(0, os.path.dirname(os.path.dirname(__file__)))
from launching import compiled_library, forking  # noqa: E402

del sys.path[0]
compiled_library.install()


def become(message, descriptors):
    """Be the keeper that was asked for; its connection and stderr are the *descriptors*."""
    arguments, workdir, environ = marshal.loads(message)
    os.setsid()
    os.chdir(workdir)
    nothing = os.open(os.devnull, os.O_RDWR)
    for number, descriptor in enumerate([nothing, nothing, descriptors[1], descriptors[0]]):
        os.dup2(descriptor, 100 + number)
    for number in range(4):
        os.dup2(100 + number, number, inheritable=number < 3)
    forking.close_from(4)
    os.environ.clear()
    os.environ.update(environ)
    for name in sys.modules.keys() - OF_A_KEEPER:
        del sys.modules[name]
    arguments[3] = "3"
    sys.argv[:] = arguments
    sys.orig_argv[:] = [sys.executable, "-P", *arguments]
    os._exit(main(arguments[1:]))


if __name__ == "__main__":
    forking.Forking(become, int(sys.argv[1])).serve()
