"""The catalogue of known ways in which a pickle can do harm, with one example pickle for each.

The codec's loader must reject each pickle, or else return an *inert* value: plain data, built
without running any code.  To show that the examples are real, `codec_sacrifice` also loads them
with the standard `pickle`, and looks for the effect in `Technique.sees`.  An effect is the name of
an audit event (see `sys.addaudithook`), the name of a raised exception, or one of these:

    trap      `codec_traps.fire`, or a method of a class in `codec_traps`, ran
    file      a file or directory was created
    state     some global state of the process changed
    memory    more than 300 MB were requested
    time      loading exceeded its time limit
    killed    a signal killed the process
    exit      the process exited
    token     a function or class was returned as a value
    other     `pickle` returned some other value, which may be misleading or costly to use
    nothing   no effect is required: `pickle` fails too, or the target is another parser
"""

from __future__ import annotations

from typing import NamedTuple

import codec_costs
import codec_effects
import codec_gadgets
import codec_traps  # noqa: F401 - a payload reaches it by the dotted name
import codec_tricks


class Technique(NamedTuple):
    """One hostile pickle, and what is expected of it."""

    sees: str  # the effect under `pickle`; alternatives are separated by "|"
    data: bytes
    inert: str = ""  # describes the value that the loader returns; empty if it must reject


INERT = {
    "a base without __init__ run": "an object without attributes, as the slave may send it",
    "the state changed after BUILD": "the object has a copy of its state",
    "numpy: a size that the type has not": "the size comes from the type's name",
    "a Decimal that integers can not be": "a number, however large its exponent",
    "__getattr__ asked for __setstate__": "attributes, set without asking the class",
}
"""The techniques that the loader accepts, each with the reason why the value is harmless."""

TECHNIQUES: dict[str, Technique] = {}
for _group in (
    *codec_gadgets.GROUPS,
    *codec_effects.GROUPS,
    *codec_tricks.GROUPS,
    *codec_costs.GROUPS,
):
    for _name, _sees, _data in _group():
        assert _name not in TECHNIQUES, _name
        TECHNIQUES[_name] = Technique(_sees, _data, INERT.get(_name, ""))
