"""Carries a small input in the job's command line, which saves its client a download.

A stock BOINC client downloads about one file a second.  The launcher moves the text from its
argument into an environment variable, which other users of the host cannot read.  Like an input
file, the text is not signed, and goes only to the codec's safe loader.
"""

from __future__ import annotations

import os
import zlib
from binascii import a2b_base64, b2a_base64

from pyboinc.errors import SlaveError
from pyboinc.slave import INPUT
from pyboinc.slave.files import write_atomically

VARIABLE = "PYBOINC_COMMAND_LINE"

MAX_INPUT_BYTES = 64_000

_PREFIX = "input="
_MAX_LENGTH = 7_000  # a client's buffer has 8,192 bytes, and it may append options


def as_command_line(job_input: bytes) -> str:
    """Return the command line for *job_input*; empty if it would be too long."""
    text = _PREFIX + b2a_base64(zlib.compress(job_input), newline=False).decode()
    return text if len(text) <= _MAX_LENGTH else ""


def write_into(slot: str) -> None:
    """Create the input file in *slot*, if the command line has the input."""
    text = os.environ.pop(VARIABLE, "")
    if not text.startswith(_PREFIX):
        return
    inflater = zlib.decompressobj()
    try:
        data = inflater.decompress(a2b_base64(text[len(_PREFIX) :]), MAX_INPUT_BYTES + 1)
    except (ValueError, zlib.error):
        data = b""
    if not inflater.eof:
        raise SlaveError("the input in this job's command line is damaged or too large")
    write_atomically(f"{slot}/{INPUT}", data)
