"""Tells the user if a master program ends without ever calling ``pyboinc_master``."""

from __future__ import annotations

import os
import sys

from pyboinc.messages.log import say

_MASTER_FUNCTIONS = {"pyboinc_call", "pyboinc_master"}


def warn_of_forgotten_master(program: str) -> None:
    """Warn if the main *program* has imported a master's functions, but nowhere starts a master.

    Call this at exit, if no master has run.  A program that only skips the call is left alone.
    """
    import ast  # rarely needed

    names = vars(sys.modules["__main__"]).keys()
    is_star_import = "pyboinc_get_input" in names and "pyboinc_master" in names
    has_crashed = hasattr(sys, "last_value")
    if not program or names.isdisjoint(_MASTER_FUNCTIONS) or is_star_import or has_crashed:
        return
    try:
        with open(program, "rb") as file:
            nodes = ast.walk(ast.parse(file.read()))
    except (OSError, SyntaxError, ValueError):
        return
    used = {node.id if isinstance(node, ast.Name) else getattr(node, "attr", "") for node in nodes}
    if "pyboinc_master" not in used:
        say(
            f"pyboinc: {os.path.basename(program)} has ended without running a job; to run them, "
            "call pyboinc_master(make_calls, handle_result)"
        )
