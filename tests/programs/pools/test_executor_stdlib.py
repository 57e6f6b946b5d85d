"""Runs CPython's own tests for executors against ``pyboinc.Executor``.

The tests are imported from Python's package ``test``.  Many installations omit them, so the
Makefile offers those of one of pyenv's Pythons.  Without either, this file has no tests, and the
first lines of pytest's output say so.
"""

from __future__ import annotations

import os
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import pyboinc

try:
    import test

    test.__path__ += filter(None, [os.environ.get("PYBOINC_TEST_CPYTHON")])
    from test.test_concurrent_futures import executor, test_as_completed, test_shutdown, test_wait
    from test.test_concurrent_futures.util import BaseTestCase, ExecutorMixin
except ImportError:
    MIXINS: list[type] = []
else:
    MIXINS = [
        executor.ExecutorTest,
        test_as_completed.AsCompletedTests,
        test_shutdown.ExecutorShutdownTest,
        test_wait.WaitTests,
    ]

_RUNS_OWN_SCRIPT = "it runs a script that imports the executor from concurrent.futures by its name"

INAPPLICABLE_TESTS = {
    "test_cancel_futures": "it expects that a process has begun a call within a millisecond",
    "test_free_reference": "its results are of a class of a package that no call has named",
    "test_hang_gh83386": _RUNS_OWN_SCRIPT,
    "test_interpreter_shutdown": _RUNS_OWN_SCRIPT,
    "test_submit_after_interpreter_shutdown": _RUNS_OWN_SCRIPT,
}
"""The tests that are skipped because they cannot apply to this executor, with the reasons.

``test_executor_runs.py`` tests the same behaviour by other means.
"""

SLOW_REDUNDANT_TESTS = {
    "test_20369",
    "test_duplicate_futures",
    "test_first_completed_some_already_completed",
    "test_first_exception",
    "test_first_exception_one_already_failed",
    "test_first_exception_some_already_complete",
    "test_hang_issue12364",
    "test_map_timeout",
}
"""The tests that are skipped because they sleep for seconds, and add no coverage.

They mostly test futures, which are Python's own.  ``test_executor_runs.py`` tests the timeout of
``map``.
"""


def _make_test_case(mixin: type) -> type:
    """Return a test case that runs the tests of Python's *mixin* with ``pyboinc.Executor``."""

    @pytest.fixture(autouse=True)
    def set_up_directory(self: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("PYBOINC_BACKEND", "local")
        monkeypatch.setenv("PYBOINC_QUIET", "1")
        self.executor_type = partial(pyboinc.Executor, directory=tmp_path)

    # Setting a test method to None removes it.
    left_out = dict.fromkeys({*INAPPLICABLE_TESTS, *SLOW_REDUNDANT_TESTS} & vars(mixin).keys())
    names = {
        **left_out,
        "set_up_directory": set_up_directory,
        "worker_count": 2,
    }
    return type(f"Test{mixin.__name__}", (ExecutorMixin, mixin, BaseTestCase), names)


for _mixin in MIXINS:
    globals()[f"Test{_mixin.__name__}"] = _make_test_case(_mixin)
