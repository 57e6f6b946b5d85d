"""The check *portability* tries a quorum with another BLAS kernel, or says that it could not."""

from __future__ import annotations

import os
import platform
import subprocess
import sys
from pathlib import Path

import pytest
from pyboinc_simulator.checks.causes.portability_causes import advice_on_last_bits
from pyboinc_simulator.probes.blas import variables_for_other_kernel
from simulations.planted_bugs import make_program, simulate, write_program

from pyboinc import codec

INVERTS_A_HILBERT_MATRIX = """\
import numpy
matrix = 1 / (1 + numpy.add.outer(range(60), range(60)))
output = float(numpy.linalg.inv(matrix).max())"""

SCENARIO = "job 0 runs on a host with another BLAS kernel"


@pytest.mark.parametrize(
    ("machine", "requested", "kernels"),
    [
        ("x86_64", "", ["Nehalem"]),
        ("x86_64", "NEHALEM", ["Prescott"]),
        ("aarch64", "", ["ARMV8"]),
        ("s390x", "", []),
    ],
)
def test_requested_kernel_suits_the_processor(
    machine: str, requested: str, kernels: list[str]
) -> None:
    variables = variables_for_other_kernel(machine, {"OPENBLAS_CORETYPE": requested})
    assert list(variables.values()) == kernels


@pytest.mark.parametrize(
    ("expected", "actual", "fix"),
    [
        ([2.5, 0.0], [2.5, 3e-16], "close_to(relative=1e-9, absolute=1e-9)"),
        (1 + 1j, 1 + 1.000000000001j, "close_to(relative=1e-9)"),
        (10**12, 10**12 + 1, ""),
    ],
)
def test_suggested_tolerance_is_one_that_close_to_accepts(
    expected: object, actual: object, fix: str
) -> None:
    advice = advice_on_last_bits(codec.encode(expected), codec.encode(actual))
    assert fix in advice.fix
    assert bool(fix) == bool(advice.fix)


def kernel_matters_on_this_computer() -> bool:
    command = [sys.executable, "-c", f"{INVERTS_A_HILBERT_MATRIX}\nprint(output)"]
    usual = os.environ | {"OPENBLAS_NUM_THREADS": "1"}
    other = usual | variables_for_other_kernel(platform.machine(), usual)
    return len({subprocess.check_output(command, env=each) for each in (usual, other)}) == 2


def test_ill_conditioned_job_misses_its_quorum(tmp_path: Path) -> None:
    files = make_program(INVERTS_A_HILBERT_MATRIX, more="quorum=2")
    findings = simulate(write_program(tmp_path, files), "--select=portability")["findings"]
    expected = [SCENARIO] if kernel_matters_on_this_computer() else []
    assert [finding["scenario"] for finding in findings] == expected
    assert all("amplifies" in finding["cause"] for finding in findings)


def test_kernel_that_has_not_changed_is_not_checked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyboinc_simulator.probes.blas._BASIC_KERNELS", {})
    files = make_program(INVERTS_A_HILBERT_MATRIX, more="quorum=2")
    report = simulate(write_program(tmp_path, files), "--select=portability")
    assert report["findings"] == []
    assert "could not be changed on this computer" in str(report["checks"])
    assert "also with another BLAS kernel" not in str(report["checks"])
