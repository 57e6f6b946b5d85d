"""A pool with ``gpus=1`` gives each call one device, and needs none on the user's computer."""

from __future__ import annotations

import sys

import pytest
from job_hosts.fake_cuda import fake_gpus
from runs.masters import Workdir

SERVED = "--serve=127.0.0.1:0", "--workers=2"


def run(workdir, *flags, environ=None):
    ran = workdir.run(*flags, environ=environ, command=[sys.executable, "train.py"])
    assert ran.code == 0, ran.stderr
    return ran


TWO_AT_ONCE = """\
import os
from pyboinc import ProcessPoolExecutor
os.environ["CUDA_VISIBLE_DEVICES"] = "3,5"
os.device_at_import = lambda seen=os.environ.get("CUDA_VISIBLE_DEVICES"): seen
def meet(mode):
    open("meeting", mode).close()
    return os.device_at_import()
if __name__ == "__main__":
    with ProcessPoolExecutor(2, gpus=1) as pool:
        print(sorted(pool.map(meet, "rw")))
"""


def test_calls_at_the_same_time_have_different_devices_from_their_imports_on(tmp_path):
    workdir = Workdir(tmp_path / "app", {"train.py": TWO_AT_ONCE})
    workdir.mkfifo("meeting")
    environ = fake_gpus(tmp_path / "driver")
    assert run(workdir, environ=environ).stdout == "['3', '5']\n"


TWO_POOLS = """\
import os
from pyboinc import ProcessPoolExecutor
def device(number):
    return os.environ.copy().get("CUDA_VISIBLE_DEVICES")
if __name__ == "__main__":
    with ProcessPoolExecutor(gpus=1, reuse="trust") as pool:
        print(list(pool.map(device, [1, 2])))
    with ProcessPoolExecutor() as pool:
        print(list(pool.map(device, [3])))
"""


@pytest.mark.parametrize(("devices", "seen"), [(0, ""), (1, "0")])
def test_only_the_pool_that_asks_has_a_gpu_and_its_results_are_reused(tmp_path, devices, seen):
    workdir = Workdir(tmp_path / "app", {"train.py": TWO_POOLS})
    environ = fake_gpus(tmp_path / "driver", devices)
    first = run(workdir, environ=environ)
    assert first.stdout == f"{[seen, seen]}\n[None]\n"
    assert first.stderr.count("this computer has none") == 1 - devices
    assert workdir.select("select gpus from workunit order by id")[-1] == (0,)
    jobs = workdir.calls()
    assert run(workdir, environ=environ).stdout == first.stdout
    assert workdir.calls() == jobs


OWN_FLAG = """\
import sys
options = {name: sys.argv[sys.argv.index(f"--{name}") + 1] for name in ["gpus"]}
from pyboinc import Pool
with Pool() as pool:
    print(pool.map(int, options.values()))
"""


def test_script_keeps_a_flag_that_it_derives_from_a_name(tmp_path):
    assert run(Workdir(tmp_path / "app", {"train.py": OWN_FLAG}), "--gpus", "2").stdout == "[2]\n"


ON_HOSTS = """\
import os
import pyboinc.worker.local_gpus
from pyboinc import ProcessPoolExecutor
DEVICE = "cuda" if os.environ.get("CUDA_VISIBLE_DEVICES") else "cpu"
EPOCHS = 1
def require_gpu():
    assert DEVICE == "cuda"
def train(rate):
    {body}
    return DEVICE, EPOCHS
if __name__ == "__main__":
    pyboinc.worker.local_gpus._memory_by_gpu = dict  # only the server's workers find the GPU
    EPOCHS = 5
    with ProcessPoolExecutor(gpus=1, initializer={initializer}) as pool:
        print(list(pool.map(train, [0.1, 0.2])))
"""


@pytest.mark.parametrize(
    ("body", "initializer"), [("pass", None), ("require_gpu()", None), ("pass", "require_gpu")]
)
def test_host_chooses_its_device_although_the_master_has_none(tmp_path, body, initializer):
    script = ON_HOSTS.format(body=body, initializer=initializer)
    workdir = Workdir(tmp_path / "app", {"train.py": script})
    ran = run(workdir, *SERVED, environ=fake_gpus(tmp_path / "driver"))
    assert ran.stdout == "[('cuda', 5), ('cuda', 5)]\n"
