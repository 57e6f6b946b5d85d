"""A job's variables and files can be copied, and put back while the job is using them."""

from __future__ import annotations

import random
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from pyboinc_simulator.probes.job_state import JobVariables, put_file_back, read_file


def test_part_of_an_object_is_put_back() -> None:
    model = SimpleNamespace(state={"steps": 1}, rows=(row for row in ()))
    variables = JobVariables([("", {"model": model, "np": np})], ())
    copies = variables.copy()
    assert not {"np", "model.rows"} & copies.keys()
    variables.shift("model.state['steps']", 2)
    assert model.state == {"steps": 3}
    variables.put_back("model.state['steps']", copies["model.state['steps']"])
    assert model.state == {"steps": 1}


@pytest.mark.parametrize("make", [random.Random, np.random.default_rng, np.random.RandomState])
def test_generator_is_put_back_in_place(make) -> None:
    generator = make(1)
    variables = JobVariables([("", {"rng": generator})], ())
    copy = variables.copy()["rng"]
    expected = generator.random()
    variables.put_back("rng", copy)
    assert (generator.random(), copy.text) == (expected, "")


def test_open_file_continues_after_what_was_put_back(tmp_path: Path) -> None:
    path = tmp_path / "rows"
    with path.open("w") as file:
        file.write("head")
        put_file_back(path, b"head 1")
        file.write(" 2")
    assert read_file(path) == b"head 1 2"
    put_file_back(path, None)
    assert read_file(path) is None
