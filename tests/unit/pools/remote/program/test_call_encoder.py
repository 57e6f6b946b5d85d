"""Tests that a call's arguments may contain classes, and that a host's results still may not."""

from __future__ import annotations

import argparse
import pickle
from collections import OrderedDict, defaultdict
from collections.abc import Callable
from fractions import Fraction
from functools import partial
from http import HTTPStatus
from pathlib import Path
from platform import uname_result
from types import SimpleNamespace
from typing import Any
from urllib.parse import SplitResult

import numpy as np
import pytest
from pools.encoded_calls import decode_on_host, new_encoder

from pyboinc import codec
from pyboinc.errors import RejectedResult
from pyboinc.shipping.validation.placeholders import decode_for_display
from pyboinc.slave import ModuleRegistry

Options = argparse.Namespace  # an ordinary class of a library


def as_on_a_host(value: Any, directory: Path) -> Any:
    encoder = new_encoder(directory)
    (decoded,) = decode_on_host(encoder, encoder.encode(((value,), {}), "f"))
    return decoded


@pytest.mark.parametrize(
    "value",
    [
        int,
        Options(kind=uname_result),
        Options(kind=Options, other=Options()),
        Options(kinds=(int, type(None)), dtype=np.float32),
        Options(kind=HTTPStatus, status=HTTPStatus.OK),
        Options(kind=Fraction, half=Fraction(1, 2)),
        Options(kind=SplitResult, make=SplitResult._make),
        Options(kind=list, groups=defaultdict(list)),
        Options(by_class={int: 1, (HTTPStatus, str): 2}, classes={float, Options}),
        OrderedDict(kind=str, lower=str.lower),
        SplitResult(SplitResult, int, "", "", ""),  # type: ignore[call-overload]
        [SimpleNamespace(kind=int), Options(kind=float)],
    ],
)
def test_classes_anywhere_in_an_argument_reach_hosts(value: Any, tmp_path: Path) -> None:
    assert as_on_a_host(value, tmp_path) == value


def test_class_reaches_hosts_beside_its_array_and_in_a_partial(tmp_path: Path) -> None:
    parse: Callable[[str], int] = partial(int, base=2)
    kind, array, parse = as_on_a_host((np.ndarray, np.arange(3), parse), tmp_path)
    assert (kind, array.tolist(), parse("11")) == (np.ndarray, [0, 1, 2], 3)


def test_large_value_beside_a_class_is_sent_once(tmp_path: Path) -> None:
    call = new_encoder(tmp_path).encode(((bytes(5000), Options(kind=int)), {}), "f")
    assert len(call.values) == 1


def test_class_reaches_hosts_beside_a_part_that_needs_pickle(tmp_path: Path) -> None:
    value = Options(_kind=int, kind=float, parts=[ValueError(3)])
    assert repr(as_on_a_host(value, tmp_path)) == repr(value)


def test_class_is_not_allowed_in_results_although_an_argument_has_it(tmp_path: Path) -> None:
    encoder = new_encoder(tmp_path)
    call = encoder.encode(((Options(kind=Options),), {}), "f")
    registry_for_results = ModuleRegistry([], encoder.classes())
    with pytest.raises(RejectedResult, match="a persistent id is not allowed"):
        codec.decode(call.data, registry_for_results)
    with pytest.raises(RejectedResult, match="the bare name"):
        codec.decode(pickle.dumps(Options(kind=Options)), registry_for_results)


def test_class_in_an_argument_is_shown_by_name(tmp_path: Path) -> None:
    call = new_encoder(tmp_path).encode(((Options(kind=Fraction),), {}), "f")
    *_, arguments, _ = decode_for_display(call.data)
    assert repr(arguments) == "(Namespace(kind=Fraction),)"
