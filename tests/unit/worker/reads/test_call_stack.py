"""Tests who is taken to have looked for a file, and what they learn."""

import pytest

from pyboinc.file_events import LIST, MATCH, STAT, FileEvent
from pyboinc.worker.reads.call_stack import CallOrigin, CallStack, Requester
from pyboinc.worker.reads.read_kinds import ReadKind


@pytest.mark.parametrize(("package", "is_search"), [("importlib_metadata", True), ("zarr", False)])
def test_backport_of_importlib_only_searches_for_distributions(package, is_search):
    stack = CallStack(is_stdlib_file=lambda file: False, is_users_file=lambda file: False)
    code = compile("stack.current_request()", f"/site-packages/{package}/__init__.py", "eval")
    assert eval(code, {"__name__": package, "stack": stack}).is_search == is_search


@pytest.mark.parametrize(
    ("operation", "caller", "frames", "kind"),
    [
        (MATCH, Requester.PROGRAM, [("glob", "iglob")], ReadKind.MATCHES),
        (LIST, Requester.PROGRAM, [], ReadKind.LISTING),
        (LIST, Requester.PROGRAM, [("glob", "_iterdir")], None),
        (STAT, Requester.PROGRAM, [], ReadKind.METADATA),
        (STAT, Requester.PROGRAM, [("genericpath", "exists")], ReadKind.EXISTENCE),
        (STAT, Requester.PACKAGE, [], ReadKind.CONTENT),
        (STAT, Requester.NOBODY, [], None),
    ],
)
def test_kind_of_a_lookup_depends_on_who_makes_it(operation, caller, frames, kind):
    assert CallOrigin(caller, frames).kind_of_lookup(FileEvent(operation, __file__)) is kind
