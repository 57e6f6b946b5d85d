"""The loader: reads a pickle without ever running what is in it.

It is an interpreter of our own, and uses nothing of `pickle`.  It reads the bytes once, so there is
no second parser that could understand them differently.  A name in the bytes is looked up in a
table, and gives a stand-in (a `Constructor` or a `Shape`), never the callable itself.  A stand-in
makes values only of arguments that it has checked.  After the last opcode, `inspect_value` looks
over the finished value: every object in it must have a known type, and it must not be too deep.

Protocols 2 to 5 are read.  Refused are protocols 0 and 1, EXT codes, INST, OBJ, NEWOBJ_EX,
out-of-band buffers, and all that CPython's pickler never writes.  Persistent ids are refused, too,
unless the registry has parts of values that are written elsewhere (`Registry.part`).  `Budget`
limits all costs.
"""

from __future__ import annotations

from pyboinc.codec.inspection import inspect_value
from pyboinc.codec.load_context import LoadContext, NotInstalled, Refusal, describe_error
from pyboinc.codec.opcodes import MARK, MARK_OPCODES, OPCODES, REFUSED, STOP
from pyboinc.errors import RejectedResult

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from typing import Any

_COMPRESSED_FORMATS = (
    (b"\x1f\x8b", "gzip"),
    (b"BZh", "bzip2"),
    (b"\xfd7zXZ", "xz"),
    (b"PK\x03\x04", "zip"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
)
"""How compressed files begin, so that an error can say that the slave has compressed its output."""


def load(context: LoadContext) -> Any:
    """The value in the bytes of *context*; `RejectedResult` if they may not be read."""
    data, budget = context.data, context.budget
    if context.size > budget.bytes:
        raise RejectedResult(f"{context.size} bytes; at most {budget.bytes} may be read")
    if data[:1] != b"\x80" or not 2 <= (data[1:2] or b"\0")[0] <= 5:
        formats = [
            name for first_bytes, name in _COMPRESSED_FORMATS if data.startswith(first_bytes)
        ]
        packing = f"; packed with {formats[0]}, and nothing is unpacked here" if formats else ""
        raise RejectedResult("not a pickle of protocol 2, 3, 4 or 5" + packing, 0)
    value = _run_opcodes(context)
    try:
        inspect_value(value, context.shapes, budget, context.known_contents)
    except Exception as error:  # noqa: BLE001 - whatever hostile values can lead to
        raise RejectedResult(describe_error(error)) from None
    return value


def _run_opcodes(context: LoadContext) -> Any:
    """The value that *context*'s opcodes make; `RejectedResult` if they may not."""
    data, marks = context.data, context.marks
    stack: list[Any] = []
    pos = 2
    try:
        for _ in range(context.budget.opcodes):
            code = data[pos]
            pos += 1
            run_opcode = OPCODES.get(code)
            if run_opcode is not None:
                pos = run_opcode(context, stack, pos)
            elif code == MARK:
                marks.append(stack)
                stack = []
            elif code in MARK_OPCODES:
                items = stack
                stack = marks.pop()
                MARK_OPCODES[code](context, stack, items)
            elif code == STOP:
                break
            else:
                raise Refusal(_unknown_opcode(code))
        else:
            raise Refusal(f"more than {context.budget.opcodes} opcodes")
        if pos != context.size or len(stack) != 1 or marks:
            raise Refusal("the pickle does not end where its bytes end")
        return stack[0]
    except IndexError:
        if pos >= context.size:
            raise RejectedResult("the bytes end in the middle", pos) from None
        raise RejectedResult("an opcode that needs more than is there", pos - 1) from None
    except Exception as error:  # noqa: BLE001 - whatever hostile bytes can lead to
        cause = error if type(error) is NotInstalled else None
        raise RejectedResult(describe_error(error), pos - 1) from cause


def _unknown_opcode(code: int) -> str:
    return "the opcode {} (0x{:02x}) is not allowed".format(
        REFUSED.get(code, "of no known name"), code
    )
