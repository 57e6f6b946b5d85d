"""Tests of sending the *result objects* that functions of numpy, scipy and `statistics` return.

The codec allows these classes, such as scipy's ``OptimizeResult``, even with a registry that lists
no classes: ``ModuleRegistry([])``.  It must rebuild them without running any of their code.
"""

from __future__ import annotations

import pickle
import statistics
import sys
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest
import scipy
from codec_hostile import (
    new,
    number,
    pickled,
)
from scipy import integrate, interpolate, optimize, sparse, stats

from pyboinc import close_to, codec
from pyboinc.codec import registry
from pyboinc.codec.rebuilders import RefusingRebuilder
from pyboinc.codec.registry import new_rebuilder
from pyboinc.slave import ModuleRegistry

X = np.arange(1.0, 12.0)
Y = X**2 % 7


def squared_distance_from_one(point: Any) -> Any:
    """A function for scipy to minimise."""
    return ((point - 1) ** 2).sum()


def exponential_decay(time: float, value: Any) -> Any:
    """The right-hand side of the differential equation y' = -y."""
    return -value


RESULTS: dict[str, tuple[Callable[[], Any], Callable[[Any], Any]]] = {
    "named tuple": (lambda: stats.kruskal(X, Y), lambda result: result.pvalue),
    "named tuple of numpy": (
        lambda: np.linalg.eigh(np.eye(2)),
        lambda result: result.eigenvalues[0],
    ),
    "named tuple of Python": (
        lambda: statistics.linear_regression(X, Y),
        lambda result: result.slope,
    ),
    "with more than its fields": (
        lambda: stats.linregress(X, Y),
        lambda result: result.intercept_stderr,
    ),
    "with a module in it": (
        lambda: stats.ttest_ind(X, Y),
        lambda result: result.confidence_interval().low,
    ),
    "plain": (lambda: stats.binomtest(3, 9), lambda result: result.proportion_ci().low),
    "dataclass": (
        lambda: stats.permutation_test((X[:3], Y[:3]), lambda a, b: a[0] - b[0], vectorized=False),
        lambda result: result.pvalue,
    ),
    "dictionary": (lambda: optimize.minimize_scalar(lambda x: x * x), lambda result: result.x),
    "with a matrix that is computed": (
        lambda: optimize.minimize(squared_distance_from_one, [0, 0], bounds=[(0, 3), (0, 3)]),
        lambda result: result.hess_inv.todense()[0, 0],
    ),
    "sparse matrix": (lambda: sparse.eye(3).tocsr()[:2], lambda result: (result @ X[:3]).sum()),
    "sparse matrix by columns": (lambda: sparse.eye(3).tocsc()[:2], lambda result: result.sum()),
    "with a curve": (
        lambda: integrate.solve_ivp(exponential_decay, [0, 1], [1.0], dense_output=True),
        lambda result: result.sol(0.5)[0],
    ),
}
"""By name: a function that computes a result, and a function that extracts a number from it."""


@pytest.mark.parametrize("kind", RESULTS)
def test_library_result_objects_round_trip(kind: str) -> None:
    compute, extract = RESULTS[kind]
    result = compute()

    for classes in (ModuleRegistry([]), None):
        data = codec.encode({"fit": [result]}, "output", classes)
        decoded, decoded_again = (
            codec.decode(data, ModuleRegistry([]))["fit"][0] for _ in range(2)
        )
        assert type(decoded) is type(result)
        assert extract(decoded) == extract(result)
        assert close_to(relative=1e-9)(decoded, decoded_again)
    assert codec.same_value(data, codec.encode({"fit": [decoded]}), ModuleRegistry([]))


FIVE_FIELDS = b"".join(map(number, range(5)))


@pytest.mark.parametrize(
    ("module", "class_name", "fields"),
    [
        ("scipy.optimize.optimize", "OptimizeResult", b""),
        ("scipy.stats._stats_mstats_common", "LinregressResult", FIVE_FIELDS),
        ("numpy.linalg.linalg", "SlogdetResult", number(1) + number(2)),
    ],
)
def test_results_of_other_versions_are_read(module: str, class_name: str, fields: bytes) -> None:
    """In other versions, the class may be in another module or have fewer fields."""
    value = codec.decode(pickled(new(module, class_name, fields)), ModuleRegistry([]))

    assert type(value).__name__ == class_name
    assert repr(value).startswith(class_name) or value == {}


def test_result_class_missing_in_this_version_is_explained() -> None:
    message = rf"SpearmanrResult does not exist in scipy {scipy.__version__}, which is"
    with pytest.raises(codec.RejectedResult, match=message):
        codec.decode(
            pickled(new("scipy.stats.stats", "SpearmanrResult", FIVE_FIELDS)), ModuleRegistry([])
        )


@pytest.mark.parametrize(
    "bad_attributes",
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
def test_sparse_matrix_with_out_of_range_indices_is_rejected(
    bad_attributes: dict[str, Any],
) -> None:
    """scipy's compiled code does not check the indices, and would access memory out of bounds."""
    matrix = sparse.eye(3).tocsr()[:2]
    assert codec.decode(pickle.dumps(matrix), ModuleRegistry([])).shape == (2, 3)
    vars(matrix).update(bad_attributes)

    with pytest.raises(codec.RejectedResult, match="a sparse matrix w"):
        codec.decode(pickle.dumps(matrix), ModuleRegistry([]))


def test_sparse_matrix_indices_do_not_share_memory() -> None:
    """Otherwise changing another part of the output could invalidate the checked indices."""
    matrix = sparse.eye(3).tocsr()

    indices, decoded = codec.decode(pickle.dumps([matrix.indices, matrix]), ModuleRegistry([]))

    assert (indices == decoded.indices).all() and not np.shares_memory(indices, decoded.indices)


def test_classes_with_unchecked_state_are_not_allowed() -> None:
    """Compiled code trusts the attributes of these classes, and the codec does not check them."""
    spline = interpolate.BSpline([0.0, 1, 2, 3], [1.0, 2], 1)
    for value in (sparse.eye(2).tocoo(), spline, stats.norm(0, 1), interpolate.interp1d(X, Y)):
        with pytest.raises(codec.RejectedResult, match="is not a class of this job"):
            codec.decode(pickle.dumps(value), ModuleRegistry([]))


def test_class_name_cannot_import_arbitrary_module(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("scipy.stats.sampling", "scipy.signal", "scipy.io.wavfile"):
        monkeypatch.delitem(sys.modules, module, raising=False)
        with pytest.raises(
            codec.RejectedResult, match=r"is not a class of this job|does not exist in"
        ):
            codec.decode(pickled(new(module, "SomeResult")), ModuleRegistry([]))
        assert module not in sys.modules


def test_many_made_up_result_names_use_bounded_resources(monkeypatch: pytest.MonkeyPatch) -> None:
    """A class that is not in the named module is searched for in all modules of its package.

    That search, which calls ``result_package`` for each module, must happen only once.  After it,
    each of the other 99 pickles costs one call.  The invented module names must not be cached.
    """
    lookups = []
    package_of = registry.result_package
    monkeypatch.setattr(
        registry, "result_package", lambda name: lookups.append(name) or package_of(name)
    )
    classes = ModuleRegistry([])
    fields = number(1) + number(2)
    for count in range(100):
        value = codec.decode(
            pickled(new(f"scipy.stats.v{count}", "KruskalResult", fields)), classes
        )
        assert type(value).__name__ == "KruskalResult"
        if count == 0:
            lookups.clear()
    assert (len(lookups), len(classes._by_name)) == (99, 1)


def test_scipy_result_without_scipy_is_rejected_with_reason(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    data = pickle.dumps(stats.kruskal(X, Y))
    monkeypatch.setitem(sys.modules, "scipy.stats", None)

    with pytest.raises(codec.RejectedResult, match="and scipy is not installed here; install it"):
        codec.decode(data, ModuleRegistry([]))


def test_result_with_unserializable_field_is_rejected() -> None:
    result = stats.goodness_of_fit(stats.norm, X, n_mc_samples=9)

    with pytest.raises(
        codec.EncodeError, match=r"fit_result: .* send the numbers and arrays in it"
    ):
        codec.encode(result, "output", ModuleRegistry([]))
    assert codec.encode(tuple(result.fit_result.params))


def test_linear_operators_are_rebuilt_by_value() -> None:
    """scipy's LinearOperator is allowed although it has a ``__new__``, which merely checks."""
    assert type(new_rebuilder(optimize.LbfgsInvHessProduct)) is not RefusingRebuilder


def test_a_host_does_not_choose_the_array_namespace() -> None:
    """In scipy 1.18, methods call the functions of whichever module is in the attribute ``_xp``."""
    result = stats.binomtest(3, 9)
    expected = result.proportion_ci()
    vars(result)["_xp"] = "os"

    assert codec.decode(pickle.dumps(result), ModuleRegistry([])).proportion_ci() == expected


def test_array_namespace_is_restored_only_if_originally_set() -> None:
    """Decoding must not add the attribute ``_xp`` (see the previous test) where there was none."""
    # The default method, BCa, warns if all resamples happen to lie on one side of the mean.
    bootstrap = stats.bootstrap([X], np.mean, n_resamples=9, method="percentile")
    for result in (stats.binomtest(3, 9), bootstrap):
        decoded_again = codec.decode(codec.encode(result), ModuleRegistry([]))
        assert vars(decoded_again).keys() == vars(result).keys()
