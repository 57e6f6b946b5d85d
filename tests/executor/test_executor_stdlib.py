"""Python's own tests of executors, with ``pyboinc.Executor`` as the executor.

They are taken from where Python has them, its package ``test``.  Many installations leave it out,
and before Python 3.12 it was made otherwise.  There this file has no tests, and pytest says so in
its first lines.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

import pyboinc

try:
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

_OWN_SCRIPT = "it runs a script that imports the executor from concurrent.futures by its name"

DO_NOT_APPLY = {
    "test_cancel_futures": "it expects that a process has begun a call within a millisecond",
    "test_free_reference": "its results are of a class of a package that no call has named",
    "test_hang_gh83386": _OWN_SCRIPT,
    "test_interpreter_shutdown": _OWN_SCRIPT,
    "test_submit_after_interpreter_shutdown": _OWN_SCRIPT,
}
"""Tests that say nothing about this executor, and why.

What they are about is tested in ``test_executor.py``, by other means.
"""

ONLY_SLEEP = {
    "test_20369",
    "test_duplicate_futures",
    "test_first_completed_some_already_completed",
    "test_first_exception",
    "test_first_exception_one_already_failed",
    "test_first_exception_some_already_complete",
    "test_hang_issue12364",
    "test_map_timeout",
}
"""Tests that sleep for seconds, and ask nothing of an executor that the others don't.

The futures are Python's own.  The timeout of ``map`` is tested in ``test_executor.py``.
"""


def _tests_of(mixin: type) -> type:
    """Return the test case that Python's *mixin* becomes with our executor."""

    @pytest.fixture(autouse=True)
    def place(self: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.chdir(tmp_path)  # some make one without arguments
        monkeypatch.setenv("PYBOINC_BACKEND", "local")
        monkeypatch.setenv("PYBOINC_QUIET", "1")
        self.executor_kwargs = {"directory": tmp_path}

    left_out = dict.fromkeys({*DO_NOT_APPLY, *ONLY_SLEEP} & vars(mixin).keys())
    names = {**left_out, "place": place, "executor_type": pyboinc.Executor, "worker_count": 2}
    return type(f"Test{mixin.__name__}", (ExecutorMixin, mixin, BaseTestCase), names)


for _mixin in MIXINS:
    globals()[f"Test{_mixin.__name__}"] = _tests_of(_mixin)
