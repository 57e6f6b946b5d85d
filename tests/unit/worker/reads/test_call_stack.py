"""Tests who is taken to have listed a directory."""

import pytest

from pyboinc.worker.reads.call_stack import CallStack


@pytest.mark.parametrize(("package", "is_search"), [("importlib_metadata", True), ("zarr", False)])
def test_backport_of_importlib_only_searches_for_distributions(package, is_search):
    stack = CallStack(is_stdlib_file=lambda file: False, is_users_file=lambda file: False)
    code = compile("stack.current_request()", f"/site-packages/{package}/__init__.py", "eval")
    assert eval(code, {"__name__": package, "stack": stack}).is_search == is_search
