"""Tests when a pool raises a refusal again at its shutdown."""

from __future__ import annotations

from concurrent.futures import Future
from contextlib import nullcontext, suppress

import pytest

from pyboinc.errors import ConfigurationError
from pyboinc.executor.remote.refusals import Refusals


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
