"""What functions of numpy, scipy and `statistics` return: it is sent by value, and runs nothing."""

from __future__ import annotations

import pickle
import statistics
import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any

import numpy as np
import pytest
import scipy
from codec_hostile import BUILD, MARK, NEWOBJ, TUPLE, call, name, new, number, pickled, table, text
from codec_watch import WATCHED, watching
from scipy import integrate, interpolate, optimize, sparse, stats

from pyboinc import close_to, codec
from pyboinc.codec import registry
from pyboinc.codec.class_checks import is_result_class
from pyboinc.codec.rebuilders import RefusingRebuilder
from pyboinc.codec.registry import new_rebuilder
from pyboinc.slave import ModuleRegistry

X = np.arange(1.0, 12.0)
Y = X**2 % 7


def squares(point: Any) -> Any:
    """What is lowest at 1."""
    return ((point - 1) ** 2).sum()


def falling(time: float, value: Any) -> Any:
    """The right side of a differential equation."""
    return -value


RESULTS: dict[str, tuple[Callable[[], Any], Callable[[Any], Any]]] = {
    "named tuple": (lambda: stats.kruskal(X, Y), lambda each: each.pvalue),
    "named tuple of numpy": (lambda: np.linalg.eigh(np.eye(2)), lambda each: each.eigenvalues[0]),
    "named tuple of Python": (lambda: statistics.linear_regression(X, Y), lambda each: each.slope),
    "with more than its fields": (
        lambda: stats.linregress(X, Y),
        lambda each: each.intercept_stderr,
    ),
    "with a module in it": (
        lambda: stats.ttest_ind(X, Y),
        lambda each: each.confidence_interval().low,
    ),
    "plain": (lambda: stats.binomtest(3, 9), lambda each: each.proportion_ci().low),
    "dataclass": (
        lambda: stats.permutation_test((X[:3], Y[:3]), lambda a, b: a[0] - b[0], vectorized=False),
        lambda each: each.pvalue,
    ),
    "dictionary": (lambda: optimize.minimize_scalar(lambda x: x * x), lambda each: each.x),
    "with a matrix that is computed": (
        lambda: optimize.minimize(squares, [0, 0], bounds=[(0, 3), (0, 3)]),
        lambda each: each.hess_inv.todense()[0, 0],
    ),
    "sparse matrix": (lambda: sparse.eye(3).tocsr()[:2], lambda each: (each @ X[:3]).sum()),
    "sparse matrix by columns": (lambda: sparse.eye(3).tocsc()[:2], lambda each: each.sum()),
    "with a curve": (
        lambda: integrate.solve_ivp(falling, [0, 1], [1.0], dense_output=True),
        lambda each: each.sol(0.5)[0],
    ),
}


@pytest.mark.parametrize("kind", RESULTS)
def test_library_result_objects_round_trip(kind: str) -> None:
    """They are what they were, and their methods work, wherever they are in an output."""
    make, look_at = RESULTS[kind]
    result = make()

    for classes in (ModuleRegistry([]), None):
        data = codec.encode({"fit": [result]}, "output", classes)
        back, again = (codec.decode(data, ModuleRegistry([]))["fit"][0] for _ in range(2))
        assert type(back) is type(result)
        assert look_at(back) == look_at(result)
        assert close_to(relative=1e-9)(back, again)
    assert codec.same_value(data, codec.encode({"fit": [back]}), ModuleRegistry([]))


LINREGRESS = b"".join(map(number, range(5)))


@pytest.mark.parametrize(
    ("module", "called", "fields"),
    [
        ("scipy.optimize.optimize", "OptimizeResult", b""),
        ("scipy.stats._stats_mstats_common", "LinregressResult", LINREGRESS),
        ("numpy.linalg.linalg", "SlogdetResult", number(1) + number(2)),
    ],
)
def test_results_of_other_versions_are_read(module: str, called: str, fields: bytes) -> None:
    """Hosts have other versions, with the class in another module, and without a later field."""
    value = codec.decode(pickled(new(module, called, fields)), ModuleRegistry([]))

    assert type(value).__name__ == called
    assert repr(value).startswith(called) or value == {}


def test_result_class_missing_in_this_version_is_explained() -> None:
    """The message says whose version is at fault, and what is sent between any two."""
    told = rf"SpearmanrResult does not exist in scipy {scipy.__version__}, which is"
    with pytest.raises(codec.RejectedResult, match=told):
        codec.decode(
            pickled(new("scipy.stats.stats", "SpearmanrResult", LINREGRESS)), ModuleRegistry([])
        )


def all_classes() -> list[type]:
    """Every class that the packages with results have loaded, whatever it is for."""
    tops = "numpy", "scipy", "statistics"
    modules = [each for key, each in sys.modules.items() if key.partition(".")[0] in tops]
    found = [value for module in modules for value in [*vars(module).values()]]
    return list({id(each): each for each in found if isinstance(each, type)}.values())


@pytest.mark.slow
def test_result_classes_run_no_code_when_rebuilt() -> None:
    """Hostile bytes: none of these classes has code that is called when it is rebuilt."""
    import_module("pyboinc.codec.sparse_matrices")  # the loader would import it on first use
    classes = ModuleRegistry([])
    made = 0
    for cls in filter(is_result_class, all_classes()):
        named = cls.__module__, cls.__qualname__
        fields = getattr(cls, "_fields", ()) if issubclass(cls, tuple) else ()
        strange = table(text("x"), text("import os"), text("shape"), number(-1))
        payloads = [
            call(*named, text("import os")),
            name(*named) + MARK + text("x") * len(fields) + TUPLE + NEWOBJ + strange + BUILD,
        ]
        with watching():
            for payload in payloads:
                try:
                    codec.decode(pickled(payload), classes)
                    made += 1
                except codec.RejectedResult:
                    pass
        assert WATCHED == [], named
    assert made > 20


@pytest.mark.parametrize(
    "wrong",
    [
        {"indices": np.array([0, 3], "i4")},
        {"indices": np.array([0, -1], "i4")},
        {"indices": np.array([0, 1], "i8")},
        {"indices": np.array([[0, 1]], "i4")},
        {"indptr": np.array([0, 1], "i4")},
        {"indptr": np.array([1, 1, 2], "i4")},
        {"indptr": np.array([0, 9, 2], "i4")},
        {"indptr": np.array([0, 2**31 - 1, -(2**31), 2], "i4"), "_shape": (3, 3)},
        {"indptr": np.array([0, 1, 1], "i4")},
        {"indptr": np.array([0, 1, 2], ">i4"), "indices": np.array([0, 1], ">i4")},
        {"data": np.zeros(1)},
        {"data": np.array([None, None])},
        {"data": [1.0, 1.0]},
        {"_shape": (2, 2**32)},
        {"_shape": (2, -1)},
        {"_shape": (2,)},
        {"_shape": (2.0, 3.0)},
    ],
)
def test_sparse_matrix_with_out_of_range_indices_is_rejected(wrong: dict[str, Any]) -> None:
    """Hostile bytes: scipy's compiled code would read and write wherever they lead."""
    matrix = sparse.eye(3).tocsr()[:2]
    assert codec.decode(pickle.dumps(matrix), ModuleRegistry([])).shape == (2, 3)
    vars(matrix).update(wrong)

    with pytest.raises(codec.RejectedResult, match="a sparse matrix w"):
        codec.decode(pickle.dumps(matrix), ModuleRegistry([]))


def test_sparse_matrix_indices_do_not_share_memory() -> None:
    """Hostile bytes: who changes another part of the output would move them outside."""
    matrix = sparse.eye(3).tocsr()

    places, back = codec.decode(pickle.dumps([matrix.indices, matrix]), ModuleRegistry([]))

    assert (places == back.indices).all() and not np.shares_memory(places, back.indices)


def test_classes_with_unchecked_state_are_not_allowed() -> None:
    """Hostile bytes: compiled code reads beyond an array if a matrix has wrong numbers."""
    spline = interpolate.BSpline([0.0, 1, 2, 3], [1.0, 2], 1)
    for value in (sparse.eye(2).tocoo(), spline, stats.norm(0, 1), interpolate.interp1d(X, Y)):
        with pytest.raises(codec.RejectedResult, match="is not a class of this job"):
            codec.decode(pickle.dumps(value), ModuleRegistry([]))


def test_class_name_cannot_import_arbitrary_module(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the packages that have results are imported for one, and no module inside them."""
    for module in ("scipy.stats.sampling", "scipy.signal", "scipy.io.wavfile"):
        monkeypatch.delitem(sys.modules, module, raising=False)
        with pytest.raises(
            codec.RejectedResult, match=r"is not a class of this job|does not exist in"
        ):
            codec.decode(pickled(new(module, "SomeResult")), ModuleRegistry([]))
        assert module not in sys.modules


def test_many_made_up_result_names_use_bounded_resources(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hostile bytes: its package is looked through once, and no name that is made up is kept."""
    asked = []
    package_of = registry.result_package
    monkeypatch.setattr(
        registry, "result_package", lambda name: asked.append(name) or package_of(name)
    )
    classes = ModuleRegistry([])
    fields = number(1) + number(2)
    for count in range(100):
        value = codec.decode(
            pickled(new(f"scipy.stats.v{count}", "KruskalResult", fields)), classes
        )
        assert type(value).__name__ == "KruskalResult"
        if count == 0:
            asked.clear()
    assert (len(asked), len(classes._by_name)) == (99, 1)


def test_scipy_result_without_scipy_is_rejected_with_reason(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """As on a server that validates outputs: the message says what is missing."""
    data = pickle.dumps(stats.kruskal(X, Y))
    monkeypatch.setitem(sys.modules, "scipy.stats", None)

    with pytest.raises(codec.RejectedResult, match="and scipy is not installed here; install it"):
        codec.decode(data, ModuleRegistry([]))


def test_result_with_unserializable_field_is_rejected() -> None:
    """The message names the result, and what to send instead."""
    result = stats.goodness_of_fit(stats.norm, X, n_mc_samples=9)

    with pytest.raises(
        codec.EncodeError, match=r"fit_result: .* send the numbers and arrays in it"
    ):
        codec.encode(result, "output", ModuleRegistry([]))
    assert codec.encode(tuple(result.fit_result.params))


def test_linear_operators_are_rebuilt_by_value() -> None:
    """scipy's LinearOperator has a `__new__`, which only checks."""
    assert type(new_rebuilder(optimize.LbfgsInvHessProduct)) is not RefusingRebuilder


def test_a_host_does_not_choose_the_array_namespace() -> None:
    """Hostile bytes: methods of scipy 1.18 call the functions of whatever is in `_xp`."""
    result = stats.binomtest(3, 9)
    expected = result.proportion_ci()
    vars(result)["_xp"] = "os"

    assert codec.decode(pickle.dumps(result), ModuleRegistry([])).proportion_ci() == expected


def test_array_namespace_is_restored_only_if_originally_set() -> None:
    """Values: a result of scipy comes back with the attributes that it had, and no other."""
    for result in (stats.binomtest(3, 9), stats.bootstrap([X], np.mean, n_resamples=9)):
        again = codec.decode(codec.encode(result), ModuleRegistry([]))
        assert vars(again).keys() == vars(result).keys()
