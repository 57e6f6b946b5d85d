"""Tests that a third party's backend can import the interface's types."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from typing import get_args, get_origin, get_type_hints

from pyboinc import backends
from pyboinc.backends.finding import Opener


def classes_in(annotation: object) -> Iterator[type]:
    """Yield PyBOINC's classes in *annotation*."""
    if inspect.isclass(annotation) and get_origin(annotation) is None:
        if annotation.__module__.startswith("pyboinc."):
            yield annotation
        return
    for argument in annotation if isinstance(annotation, list) else get_args(annotation):
        yield from classes_in(argument)


def annotations_of(cls: type) -> list[object]:
    """Return the types of the fields of *cls*, and those in its public methods' signatures."""
    members = [getattr(cls, name) for name in vars(cls) if not name.startswith("_")]
    annotated = [cls, *filter(inspect.isroutine, members)]
    return [annotation for each in annotated for annotation in get_type_hints(each).values()]


def test_every_type_in_the_interfaces_signatures_is_exported() -> None:
    exported = [getattr(backends, name) for name in backends.__all__]
    defined = [cls for cls in classes_in(exported) if "backend_api" in cls.__module__]
    named = set(classes_in([Opener, *map(annotations_of, defined)]))
    assert {backends.Total, backends.Settings, backends.AttemptRow} <= named
    assert [cls for cls in named if cls not in exported] == []
