from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from boinc_project import mariadb
from boinc_project.pauses import shorten_pauses
from boinc_project.place import StandIn
from servers.contract import BoincHarness

from pyboinc import codec


@pytest.fixture
def submit_batch(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Callable[..., BoincHarness]]:
    """Returns a function that submits a batch with one job per input, and returns its harness.

    All batches go to the same stand-in BOINC project, and every job's output is 1.
    """
    mariadb.require()
    shorten_pauses(monkeypatch.setattr)
    with ExitStack() as stack:
        stack.callback(StandIn.close_all)
        numbers = count()

        def submit(*inputs: int, **settings: Any) -> BoincHarness:
            path = tmp_path / f"job{next(numbers)}"
            harness = stack.enter_context(closing(BoincHarness(path, **settings)))
            harness.world.compute = lambda data: codec.encode(1)
            harness.call(*inputs)
            harness.open()
            harness.submit()
            return harness

        yield submit
