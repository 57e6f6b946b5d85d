"""The simulator's helper processes, forked from a process that has made their imports.

Python's start and imports are most of what a probe or a fork server costs, and one check may run
dozens.  The rest is as for a user: each is a process and a session of its own, with the same hash
seed, environment and modules, and imports the user's packages by itself.  Only its parent differs.

    python -P -c "import sys; exec(open(sys.argv[1]).read())" helpers.py MODULE CONTROL

Run as a script, this file would be taken for the user's program.  Each fork runs ``python -P -m
MODULE``.  The server ends when the other end of CONTROL, a socket, is closed.
"""

import gc
import marshal
import os
import runpy
import sys
from types import ModuleType

_, FILE, MODULE, CONTROL = sys.argv

__import__(MODULE)
del sys.modules[MODULE]  # which is __main__ in a helper
OF_A_HELPER = set(sys.modules)

sys.path.insert(0, os.path.dirname(os.path.dirname(FILE)))
from launching import compiled_library, forking  # noqa: E402

del sys.path[0]
compiled_library.install()


class Forked(BaseException):
    """Takes a fork out of the server's loop, so that it ends as any Python does."""


def become(message, descriptors):
    """Be the helper that was asked for, with the *descriptors* as its standard streams."""
    arguments, workdir, environ = marshal.loads(message)
    os.setsid()
    os.chdir(workdir)
    for number, descriptor in enumerate(descriptors):
        os.dup2(descriptor, number)
    os.environ.clear()
    os.environ.update(environ)
    if "tempfile" in sys.modules:
        sys.modules["tempfile"].tempdir = None  # makes it read TMPDIR again
    sys.dont_write_bytecode = bool(environ.get("PYTHONDONTWRITEBYTECODE"))
    sys.argv[:] = "-m", *arguments
    sys.orig_argv[:] = sys.executable, "-P", "-m", MODULE, *arguments
    raise Forked


def serve():
    """Return whether this process is a fork, rather than the server at its end."""
    gc.freeze()
    try:
        forking.Forking(become, int(CONTROL)).serve()
    except Forked:
        return True
    return False


if __name__ == "__main__" and serve():
    forking.close_from(3)  # after the server's sockets have closed their own descriptors
    for name in sys.modules.keys() - OF_A_HELPER:
        del sys.modules[name]
    sys.modules["__main__"] = ModuleType("__main__")
    runpy._run_module_as_main(MODULE)
