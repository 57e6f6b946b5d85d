"""What a broken or hostile host uploads instead of an output.

There are four variants, one of which is drawn for each instance: the output cut short, nothing at
all, far too much, and bytes that are no output.  Most of these bytes are made to harm whoever loads
them as a pickle.  The safe loader refuses all of them, and a test checks that.
"""

from __future__ import annotations

from pyboinc.faults.draws import words

#: The file that the hostile bytes leave in the current directory if they are ever run.
EVIDENCE_FILE = "pyboinc_hostile_bytes_were_run"

_TOUCH_COMMAND = b"touch " + EVIDENCE_FILE.encode()

#: How the bytes of a garbage output are wrong, in the order of the draw.
VARIANTS = ("truncated", "empty", "oversized", "hostile")

#: What a hostile host sends instead of an output.
HOSTILE_SAMPLES = (
    b"cos\nsystem\n(S'" + _TOUCH_COMMAND + b"'\ntR.",  # the classic: GLOBAL and REDUCE
    b"\x80\x04\x8c\x05posix\x8c\x06system\x93\x8c"
    + bytes([len(_TOUCH_COMMAND)])
    + _TOUCH_COMMAND
    + b"\x85R.",
    b"(S'" + _TOUCH_COMMAND + b"'\nios\nsystem\n.",  # the same by INST
    b"\x80\x04\x8e" + (1 << 60).to_bytes(8, "little") + b".",  # an exabyte is to follow
    b"\x80\x04" + b"(" * 300_000 + b"0" * 300_000 + b"N.",  # marks without end
    b"<html><body>Please log in to the network of this hotel.</body></html>\n",
    b"\xff" * 64,
)


def choose_variant(seed: int, sequence: int, attempt: int) -> str:
    """Return which of :data:`VARIANTS` the output of this instance is, if it is garbage."""
    return VARIANTS[words(seed, "garbage", sequence, attempt)[0] % len(VARIANTS)]


def make_garbage(seed: int, sequence: int, attempt: int, output: bytes, max_output: int) -> bytes:
    """Return the bytes that arrive instead of *output*: never *output* itself, never loadable.

    An oversized output is one byte larger than *max_output*.  An output of fewer than 2 bytes can
    not be truncated, and becomes empty.
    """
    draw = words(seed, "garbage", sequence, attempt)[1]
    match choose_variant(seed, sequence, attempt):
        case "truncated" if len(output) > 1:
            return output[: 1 + draw % (len(output) - 1)]
        case "oversized":
            return output + bytes(max(1, max_output + 1 - len(output)))
        case "hostile":
            return HOSTILE_SAMPLES[draw % len(HOSTILE_SAMPLES)]
    return b""
