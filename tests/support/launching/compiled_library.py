"""Spares a pool's jobs from compiling the copy of PyBOINC in their archive.

That is most of the time of a short job.  The installed package has the same sources, and Python has
compiled those already.  A job still reads its own copy, and compiles any file that differs.

Like ``forking.py``, this imports only what a slave has anyway.
"""

import _imp
import marshal
import os
import sys
from importlib.machinery import FileFinder, SourceFileLoader

import pyboinc

LIBRARY = "/.parts/library/pyboinc"
SENT_PACKAGES = ("codec", "concurrent", "multiprocessing", "slave", "system")

_code_by_source = {}


class Loader(SourceFileLoader):
    def source_to_code(self, data, path, *others):
        if data not in _code_by_source:
            return super().source_to_code(data, path, *others)
        code = marshal.loads(_code_by_source[data])
        _imp._fix_co_filename(code, path)
        return code


def _finder_for(directory):
    if LIBRARY not in directory:
        raise ImportError("another hook finds the modules of this directory")
    return FileFinder(directory, (Loader, [".py"]))


def install():
    """Load the compiled modules, for all forks of this process."""
    top = os.path.dirname(pyboinc.__file__)
    below = [found[0] for name in SENT_PACKAGES for found in os.walk(os.path.join(top, name))]
    for directory in top, *below:
        for entry in os.scandir(directory):
            if entry.name.endswith(".py"):
                loader = SourceFileLoader("", entry.path)
                _code_by_source[loader.get_data(entry.path)] = marshal.dumps(loader.get_code(""))
    sys.path_hooks.insert(0, _finder_for)
