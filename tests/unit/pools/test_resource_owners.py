"""A pool keeps the arguments that own a resource until their call has ended, and no others."""

from __future__ import annotations

import io
import weakref
from datetime import date
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest

from pyboinc.pools import resource_owners
from pyboinc.pools.resource_owners import OwnerFinder
from pyboinc.reuse.keys.array_memory import ArrayMap


class Deletes:
    def __del__(self):
        pass


class Holder:
    def __init__(self, item):
        self.item = item
        self.myself = self

    def __getstate__(self):
        return {}

    def work(self):
        pass


def with_finalizer():
    item = np.zeros(3)
    weakref.finalize(item, int)
    return item


def in_array(item):
    array = np.empty(1, object)
    array[0] = item
    return array


@pytest.mark.parametrize("make_owner", [Deletes, with_finalizer])
@pytest.mark.parametrize(
    "wrap",
    [
        lambda owner: owner,
        lambda owner: [(1, {"a": owner})],
        lambda owner: partial(print, end=owner),
        lambda owner: Holder(owner).work,
        in_array,
    ],
    ids=["itself", "containers", "partial", "method", "array"],
)
def test_owner_is_found(make_owner, wrap):
    owner = make_owner()
    (found,) = OwnerFinder().owners_in([7, wrap(owner)])
    assert found is owner


def test_data_is_not_kept():
    array = np.zeros(10)
    saved = ArrayMap()
    saved.set(array, "path")
    assert OwnerFinder().owners_in([array, Holder([array[1:], b"text"]), print, Deletes]) == []


@pytest.mark.parametrize("stream_type", [io.BytesIO, io.StringIO])
def test_stream_in_memory_is_kept_only_for_a_finalizer_of_its_own(stream_type):
    class Deleting(Deletes, stream_type):
        pass

    owner = Deleting()
    assert OwnerFinder().owners_in([stream_type(), Holder(stream_type()), owner]) == [owner]


def test_search_of_too_many_objects_keeps_only_the_owners_found(monkeypatch):
    monkeypatch.setattr(resource_owners, "_MAX_INSTANCES", 2)
    owner = Deletes()
    value = [SimpleNamespace() for _ in range(3)], owner
    assert OwnerFinder().owners_in([value]) == [owner]


def test_objects_that_refer_to_nothing_do_not_end_the_search(monkeypatch):
    monkeypatch.setattr(resource_owners, "_MAX_INSTANCES", 2)
    owner = Deletes()
    value = [date(2000, 1, day) for day in range(1, 9)], [[owner]]
    assert OwnerFinder().owners_in([value]) == [owner]
