"""The scripts that `pyboinc setup` installs in a project's bin/ for the daemons to call."""

from __future__ import annotations

import re
import shlex
import sys
from importlib.resources import files

ASSIMILATE = "pyboinc_assimilate"
VALIDATE = "pyboinc_validate"
COMPARE = "pyboinc_compare"
PRESENT = "pyboinc_present"
SAME = "pyboinc_same"
POLICY = "pyboinc_policy"

NAMES = (ASSIMILATE, VALIDATE, COMPARE, PRESENT, SAME, POLICY)

_SHARED_SOURCES = {COMPARE: VALIDATE, SAME: PRESENT}
"""Scripts that share another script's source, and choose their behaviour by their file name."""


def read_script(name: str, python: str = sys.executable) -> str:
    """Return the text of the script *name*, with *python* as its interpreter if it needs one."""
    source = files("pyboinc.backends.boinc") / "bin" / _SHARED_SOURCES.get(name, name)
    return source.read_text("utf-8").replace("@PYTHON@", shlex.quote(python))


def find_interpreter(script: str) -> str:
    """Return the Python interpreter named in the text of a *script*, or "" if there is none."""
    match = re.search(r"^python=(.*)$", script, re.MULTILINE)
    return "".join(shlex.split(match[1])) if match else ""
