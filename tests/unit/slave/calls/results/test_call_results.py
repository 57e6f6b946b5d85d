"""Tests how the results of a pool's calls are collected on a volunteer's computer."""

from __future__ import annotations

import re
import tracemalloc
from unittest.mock import Mock

import pytest

from pyboinc.pools.job_output import unpack_output
from pyboinc.pools.remote.results.host_pickles import load_pickles
from pyboinc.slave.calls.results.call_results import CallResults


def test_oversized_result_fails_its_call_and_names_the_setting() -> None:
    program = Mock(
        module_names=[], manifest={"name": "f"}, directory="/", encode_path=lambda _: None
    )
    results = CallResults(program, [], max_output=64_000_000)
    results.add_result(1)
    results.add_result(bytes(70_000_000))
    values, exceptions = results.output()
    assert values == [1, None]
    # Call 1's exception is (module, class name, arguments, ...), and its first argument is the
    # message.
    assert 'the limit is 64,000,000; give the pool max_output="141MB"' in exceptions[1][2][0]


def collector(max_output: int = 64_000_000, **needs: bool) -> CallResults:
    program = Mock(module_names=[], directory="/", encode_path=lambda _: None)
    program.manifest = {"name": "f", "needs": needs}
    program.paths.make_relative = str
    return CallResults(program, [], max_output)


class Plot:
    def savefig(self) -> None: ...


class Sparse:
    def tocsr(self) -> list:
        return []


@pytest.mark.parametrize(
    ("result", "is_private", "advice"),
    [
        (re.compile("a"), True, "give the pool trust_results=True"),
        (re.compile("a"), False, "return the numbers, strings and arrays that you need from it"),
        ((letter for letter in "a"), True, "send a list of what is in it"),
        (Plot(), True, "call its savefig() in the function, and return the file's name"),
        ([Sparse()], False, "return its tocsr()"),
    ],
)
def test_refusal_names_one_change(result: object, is_private: bool, advice: str) -> None:
    results = collector(are_hosts_private=is_private)
    results.add_result(result)
    values, exceptions = results.output()
    assert values == [None]
    assert exceptions[0][2][0].endswith(advice)


def test_only_refused_values_are_pickled_and_they_survive_a_restart() -> None:
    pattern = re.compile("a")
    before = collector(trusts_results=True)
    before.add_result([1])
    before.add_result(pattern)
    before.add_exception(ValueError("no match", pattern))
    after = collector(trusts_results=True)
    assert after.restore(before.save(0)) == 3
    output = load_pickles(unpack_output(None, None, after.output()), "/")
    assert output.pickles.keys() == {1, 2}
    assert output.results == [[1], pattern, None]
    assert output.exceptions[2].args == ("no match", pattern)


@pytest.mark.parametrize(("max_output", "max_copies"), [(10**6, 0.1), (10**9, 2.6)])
def test_large_result_is_not_copied_needlessly(max_output: int, max_copies: float) -> None:
    array = pytest.importorskip("numpy").zeros(5_000_000)
    results = collector(max_output)
    tracemalloc.start()
    try:
        results.add_result({"field": array})
        assert results.may_outgrow() == (array.nbytes < max_output)
        results.output()
        results.size_of_output()
        assert tracemalloc.get_traced_memory()[1] < max_copies * array.nbytes
    finally:
        tracemalloc.stop()
