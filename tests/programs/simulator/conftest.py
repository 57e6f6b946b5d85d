"""Lets the simulations of each module share their helper processes, to save time."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from simulations.quick_simulations import quick_simulations


@pytest.fixture(scope="module", autouse=True)
def _share_processes() -> Iterator[None]:
    with quick_simulations():
        yield
