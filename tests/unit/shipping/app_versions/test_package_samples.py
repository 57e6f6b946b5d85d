"""Tests how a lab tells that a wheel is another build of a package that a user has installed."""

from __future__ import annotations

from pathlib import Path
from zipfile import ZipFile

import pytest

from pyboinc.shipping.app_versions.package_samples import MAX_SAMPLE_SIZE, matches_sample, sample_of

MODULES = {"w/__init__.py": "a\n", "w/b.py": "b\n", "w/config.py": "conda\n"}
COMPILED = {"w.so": "conda"}


def metadata(summary: str) -> dict[str, str]:
    return {"w-1.0.dist-info/METADATA": f"Name: w\nSummary: {summary}\n"}


def sample_of_files(directory: Path, files: dict[str, str], summary: str) -> dict[str, str]:
    paths = {name: directory / str(number) for number, name in enumerate(files)}
    for name, path in paths.items():
        path.write_text(files[name])
    return sample_of(paths, summary)


@pytest.mark.parametrize(
    ("installed", "in_wheel", "expected"),
    [
        pytest.param(MODULES | COMPILED, MODULES | {"w.so": "pip"}, True, id="other binaries"),
        pytest.param(MODULES, MODULES | {"w/config.py": "pip"}, True, id="a generated module"),
        pytest.param(MODULES, {"w/b.py": "b\n"}, False, id="one module in common"),
        pytest.param(MODULES, dict.fromkeys(MODULES, "x"), False, id="only names in common"),
        pytest.param({"w.py": "a\n"}, {"w.py": "a\r\n"}, True, id="built on Windows"),
        pytest.param({"w.py": "a"}, {"w-1.0.data/purelib/w.py": "a"}, True, id="in .data"),
        pytest.param(
            {"w/__init__.py": "", "w/b.py": "b"},
            {"w/__init__.py": "", "w/b.py": "x"},
            False,
            id="an empty module in common",
        ),
        pytest.param(MODULES, metadata("Waves"), False, id="only the summary in common"),
        pytest.param(COMPILED, metadata("Waves"), True, id="no modules, the same summary"),
        pytest.param(COMPILED, metadata("Wigs"), False, id="no modules, another summary"),
    ],
)
def test_wheel_matches_if_half_of_the_sample_is_the_same(
    tmp_path: Path, installed: dict[str, str], in_wheel: dict[str, str], expected: bool
) -> None:
    with ZipFile(tmp_path / "wheel", "w") as wheel:
        for name, text in in_wheel.items():
            wheel.writestr(name, text)
    sample = sample_of_files(tmp_path, installed, "Waves")
    assert matches_sample(tmp_path / "wheel", sample) == expected


@pytest.mark.parametrize("summary", ["", "UNKNOWN"])
def test_package_with_nothing_to_compare_has_no_sample(tmp_path: Path, summary: str) -> None:
    assert sample_of_files(tmp_path, COMPILED, summary) == {}


def test_sample_of_a_large_package_fits_into_a_request(tmp_path: Path) -> None:
    files = {f"w/m{number}.py": "a" for number in range(MAX_SAMPLE_SIZE + 1)}
    assert len(sample_of_files(tmp_path, files, "")) == MAX_SAMPLE_SIZE
    assert sample_of_files(tmp_path, {"w/" * 200 + "m.py": "a"}, "") == {}
