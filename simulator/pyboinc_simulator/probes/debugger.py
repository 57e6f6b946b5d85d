"""Connects ``breakpoint()`` in a simulated master or slave to the user's terminal."""

from __future__ import annotations

import sys
from collections.abc import Sequence


def stop_at_breakpoints(descriptors: Sequence[int] | None) -> None:
    """Let ``breakpoint()`` read and write on the two *descriptors*; with None it does nothing."""

    def stop(*_: object, **__: object) -> None:
        if descriptors is not None:
            from pdb import Pdb

            commands, replies = descriptors
            with_input = open(commands, closefd=False)  # noqa: SIM115  # used until the end
            with_output = open(replies, "w", buffering=1, closefd=False)  # noqa: SIM115
            Pdb(stdin=with_input, stdout=with_output, nosigint=True).set_trace(sys._getframe(1))

    sys.breakpointhook = stop
