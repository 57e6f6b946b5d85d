"""Tests that calls draw the same random numbers in forks, on a Mac and on hosts.

The quick tests are in ``test_shared_generators.py``.
"""

import json
import sys
from random import Random

import pytest
from job_hosts.mac import MacWorkdir
from pools.served_pools import run
from runs.masters import Workdir

SCRIPT = """
import json, sys
from functools import partial
from random import Random
import numpy as np
import pyboinc

variable = np.random.default_rng(0)

class Model:
    def __init__(self, seed):
        self.generator = np.random.default_rng(seed)

    def noise(self, *_):
        return self.generator.random()

    def alone(self):
        return self.generator.random()

def draw(*generators):
    return [generator.random() for generator in generators]

def both(shared, own):
    return [shared.random(), own.random()]

def from_variables():
    return [variable.random(), np.random.random()]

if __name__ == "__main__":
    np.random.seed(4)
    variable.random()
    shared = Random(2)
    with pyboinc.Pool(2, private_files="private" in sys.argv) as pool:
        found = {
            "variables": pool.apply(from_variables),
            "method": pool.map(Model(1).noise, range(6)),
            "arguments": pool.starmap(draw, [(shared, Random(3)) for _ in range(6)]),
            "partial": pool.map(partial(both, shared), [Random(3) for _ in range(6)]),
            "alone": [each.get() for each in [pool.apply_async(Model(1).alone) for _ in range(6)]],
        }
    print(json.dumps(found))
"""
NOTE = "keep_generators=True"


def first_number(seed):
    from numpy.random import default_rng

    return default_rng(seed).random()


def numbers_of(workdir, *arguments, **environ):
    """Run the script; return its numbers, and how often it has named the setting."""
    ran = workdir.run(*arguments, command=[sys.executable, "fit.py"], environ=environ)
    assert ran.code == 0, ran
    return json.loads(ran.stdout), ran.stderr.count(NOTE)


def numbers_of_pythons_pool():
    from numpy.random import RandomState, default_rng

    pair = [Random(2).random(), Random(3).random()]
    return {
        "variables": [default_rng(0).random(2)[1], RandomState(4).random()],
        "method": [first_number(1)] * 6,
        "arguments": [pair] * 6,
        "partial": [pair] * 6,
        "alone": [first_number(1)] * 6,
    }


def test_shared_generators_are_reseeded_with_one_note_unless_they_are_kept(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": SCRIPT})
    found, notes = numbers_of(workdir)
    assert notes == 1
    assert len(set(found["method"])) == 6
    for name in "arguments", "partial":
        shared, own = zip(*found[name], strict=True)
        assert (len(set(shared)), set(own)) == (6, {Random(3).random()})
    assert found["alone"] == [first_number(1)] * 6

    # Even a cache that is trusted has no results of the other mode.
    trusted = {"PYBOINC_REUSE": "trust"}
    assert numbers_of(workdir, "--keep-generators", **trusted) == (numbers_of_pythons_pool(), 0)
    assert numbers_of(workdir, **trusted) == (found, 1)


ROUTES = {
    "private_files": (Workdir, ["private"]),
    "macOS": (MacWorkdir, []),
    "hosts": (Workdir, ["--serve=127.0.0.1:0", "--workers=1"]),
}


def assert_same_on_all_routes(path, source, setting, expected):
    for route, (workdir_class, arguments) in ROUTES.items():
        workdir = workdir_class(path / route, {"fit.py": source})
        assert numbers_of(workdir, *arguments, *setting) == expected, route


@pytest.mark.parametrize("setting", [[], ["--keep-generators"]], ids=["reseeded", "kept"])
def test_numbers_do_not_depend_on_where_calls_run(tmp_path, setting):
    expected = numbers_of(Workdir(tmp_path / "forks", {"fit.py": SCRIPT}), *setting)
    assert_same_on_all_routes(tmp_path, SCRIPT, setting, expected)


CLOSURES = """
import json, sys
from functools import partial, wraps
from random import Random
import numpy as np
import pyboinc

def plain(seed):
    generator = Random(seed)
    return lambda *_: generator.random()

def nested(seed):
    inner = plain(seed)
    generator = np.random.default_rng(seed)
    @wraps(plain)
    def draw():
        child = generator.bit_generator.seed_seq.spawn(1)[0]
        return [inner(), generator.random(), int(child.generate_state(1)[0])]
    return draw

def default(seed):
    return lambda generator=np.random.RandomState(seed): generator.normal()

def in_partial(seed):
    generator = Random(seed)
    return partial(lambda scale: scale * generator.random(), 2)

def mapped(seed):
    generator = Random(seed)
    return lambda _: generator.random()

if __name__ == "__main__":
    factories = plain, nested, default, in_partial
    found = {"loop": [make(seed)() for make in factories for seed in range(3)]}
    with pyboinc.ProcessPoolExecutor(2, private_files="private" in sys.argv) as pool:
        futures = [pool.submit(make(seed)) for make in factories for seed in range(3)]
        found["own"] = [future.result() for future in futures]
        found["mapped"] = list(pool.map(mapped(1), range(3), buffersize=1))
        found["mapped"] += pool.map(mapped(2), range(3))
    print(json.dumps(found))
"""


@pytest.mark.parametrize("setting", [[], ["--keep-generators"]], ids=["reseeded", "kept"])
def test_closures_draw_the_same_numbers_everywhere(tmp_path, setting):
    found, notes = numbers_of(Workdir(tmp_path / "forks", {"fit.py": CLOSURES}), *setting)
    assert found["own"] == found["loop"]
    assert (len(set(found["mapped"])), notes) == ((2, 0) if setting else (6, 1))
    assert (Random(1).random() in found["mapped"]) == bool(setting)
    assert_same_on_all_routes(tmp_path, CLOSURES, setting, (found, notes))


SEED_FROM_OUTSIDE = """
import os, random, pyboinc

def draw(_):
    return generator.random()

if __name__ == "__main__":
    generator = random.Random(os.environ["SEED"])
    with pyboinc.Pool() as pool:
        print(pool.map(draw, range(2)))
"""


def test_another_seed_gives_other_numbers_on_hosts(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": SEED_FROM_OUTSIDE})
    printed = [run(workdir, "fit.py", SEED=seed).stdout for seed in "112"]
    local = run(workdir, "fit.py", "--fresh", SEED="2", PYBOINC_SERVE="")
    assert printed[0] == printed[1] != printed[2] == local.stdout


def test_master_says_that_the_setting_has_no_effect(tmp_path):
    ran = Workdir(tmp_path, calls=1).run("--keep-generators", "--quiet")
    assert "keep_generators (--keep-generators) has no effect" in ran.stderr
