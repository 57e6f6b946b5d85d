"""Rebuilding the result objects of libraries runs none of their classes' code.

The quick tests are in ``test_codec_library_values.py``.
"""

from __future__ import annotations

import sys
from importlib import import_module

from codec_hostile import (
    BUILD,
    MARK,
    NEWOBJ,
    TUPLE,
    call,
    dict_of,
    name,
    number,
    pickled,
    text,
)
from codec_watch import AUDIT_EVENTS, record_audit_events

from pyboinc import codec
from pyboinc.codec.class_checks import is_result_class
from pyboinc.slave import ModuleRegistry


def all_classes() -> list[type]:
    """Return every class in the imported modules of numpy, scipy and `statistics`."""
    packages = "numpy", "scipy", "statistics"
    modules = [item for key, item in sys.modules.items() if key.partition(".")[0] in packages]
    values = [value for module in modules for value in [*vars(module).values()]]
    return list({id(item): item for item in values if isinstance(item, type)}.values())


def test_result_classes_run_no_code_when_rebuilt() -> None:
    import_module("pyboinc.codec.sparse_matrices")  # the loader would import it on first use
    classes = ModuleRegistry([])
    accepted = 0
    for cls in filter(is_result_class, all_classes()):
        module_and_name = cls.__module__, cls.__qualname__
        fields = getattr(cls, "_fields", ()) if issubclass(cls, tuple) else ()
        hostile_state = dict_of(text("x"), text("import os"), text("shape"), number(-1))
        payloads = [
            call(*module_and_name, text("import os")),
            name(*module_and_name)
            + MARK
            + text("x") * len(fields)
            + TUPLE
            + NEWOBJ
            + hostile_state
            + BUILD,
        ]
        with record_audit_events():
            for payload in payloads:
                try:
                    codec.decode(pickled(payload), classes)
                    accepted += 1
                except codec.RejectedResult:
                    pass
        assert AUDIT_EVENTS == [], module_and_name
    assert accepted > 20
