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

import dataclasses  # noqa: E402, F401  # which most programs have preloaded

PRELOADED = {name: sys.modules.pop(name) for name in sys.modules.keys() - OF_A_KEEPER}


class Importing:
    """Stands in for importlib in a fork server: to import these modules takes 30 ms."""

    @staticmethod
    def import_module(name):
        """Import a module that is to be preloaded."""
        if name == "dataclasses":
            sys.modules.update(PRELOADED)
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
