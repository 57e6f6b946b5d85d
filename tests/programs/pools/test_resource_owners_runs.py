"""A temporary directory that an argument owns lasts as long as its call.

The quick tests are in ``test_resource_owners.py``.
"""

from __future__ import annotations

import sys

from runs.masters import Workdir

SCRIPT = """
import os, tempfile, threading, weakref
from pyboinc import ProcessPoolExecutor

class Frames(list):
    pass

class Clip:
    def __init__(self):
        self.scratch = tempfile.TemporaryDirectory()
        self.frames = Frames()

def has_folder(clip):
    with open("gate") as gate:
        return gate.read() and os.path.isdir(clip.scratch.name)

if __name__ == "__main__":
    os.mkfifo("gate")
    with ProcessPoolExecutor(1) as pool:
        clip, gone = Clip(), threading.Event()
        frames, name = weakref.ref(clip.frames), clip.scratch.name
        weakref.finalize(clip.scratch, gone.set)
        future = pool.submit(has_folder, clip)
        future.add_done_callback(lambda _: print(os.path.isdir(name)))
        del clip
        print(frames())
        with open("gate", "w") as gate:
            gate.write("open")
        print(gone.wait(60), future.result())
"""


def test_temporary_directory_of_an_argument_lasts_as_long_as_its_call(tmp_path):
    ran = Workdir(tmp_path, {"fit.py": SCRIPT}).run(command=[sys.executable, "fit.py"])
    assert ran.stdout == "None\nTrue\nTrue True\n", ran
