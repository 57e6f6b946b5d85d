"""Tests when a pool raises a refusal again at its shutdown, and when the run fails at exit."""

from __future__ import annotations

from concurrent.futures import Future
from contextlib import nullcontext, suppress

import pytest

from pyboinc.errors import ConfigurationError, JobsFailed
from pyboinc.lab.backend.api_client import LabUnreachable
from pyboinc.pools.remote.refusals import Refusals, copy_error


@pytest.mark.parametrize(
    ("error", "caught", "is_raised_again"),
    [
        pytest.param(ConfigurationError, 0, True, id="no result is read"),
        pytest.param(ConfigurationError, 1, False, id="the program gives up after the first"),
        pytest.param(ConfigurationError, 3, True, id="the error of each call is caught"),
        pytest.param(ValueError, 3, False, id="the calls' own errors are caught"),
    ],
)
def test_refusal_is_raised_again_if_the_program_has_gone_on(error, caught, is_raised_again):
    refusals = Refusals()
    futures = [Future() for _ in range(3)]
    for future in futures:
        refusals.watch(future)
        future.set_exception(error("the cause"))
    for future in futures[:caught]:
        with suppress(error):
            future.result()

    with pytest.raises(error, match="the cause") if is_raised_again else nullcontext():
        refusals.raise_if_overlooked()
    refusals.raise_if_overlooked()


@pytest.mark.parametrize(
    ("error", "look", "looked_at", "fails_the_run"),
    [
        (JobsFailed, "result", 0, True),
        (JobsFailed, "done", 3, True),
        (JobsFailed, "result", 1, False),
        (JobsFailed, "result", 3, False),
        (JobsFailed, "exception", 1, False),
        (ConfigurationError, "result", 0, True),
        (ConfigurationError, "result", 1, False),
        (ConfigurationError, "result", 3, True),
        (ConfigurationError, "exception", 3, True),
        (ValueError, "result", 0, False),
    ],
)
def test_overlooked_error_fails_the_run(error, look, looked_at, fails_the_run):
    refusals = Refusals()
    futures = [Future() for _ in range(3)]
    for future in futures:
        refusals.watch(future)
        future.set_exception(error("the cause"))
    if error is JobsFailed:
        refusals.raise_if_overlooked()  # results may be read after the pool has ended
    for future in futures[:looked_at]:
        with suppress(error):
            getattr(future, look)()
    assert (refusals.overlooked() is not None) == fails_the_run


def test_error_is_copied_whatever_its_constructor_takes():
    error = LabUnreachable("http://lab/", "Connection refused")
    duplicate = copy_error(error)
    assert duplicate is not error
    assert (type(duplicate), str(duplicate), duplicate.cause) == (
        type(error),
        str(error),
        error.cause,
    )
