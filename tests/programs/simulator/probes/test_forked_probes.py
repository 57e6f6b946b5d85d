"""A probe is forked from a worker, unless the import of a package could matter to it."""

from __future__ import annotations

import subprocess
import sys
from contextlib import closing

import pytest
from pyboinc_simulator.campaign.slaves import DistinctJob, Slaves
from pyboinc_simulator.probes.launcher import ProbeResult, may_fork
from pyboinc_simulator.probes.probe import (
    FOREIGN_TRAITS,
    HASH_SEED,
    Interruption,
    OtherJob,
    Probe,
    ProbeObservation,
    Sharing,
    SlaveStep,
    Trait,
)
from runs.masters import Workdir

from pyboinc import codec
from pyboinc.shipping.archive import packing

KILLED = Probe(interruptions=(Interruption(SlaveStep.CHECKPOINT, 1, is_after=True),))


def result_with(*steps):
    return ProbeResult(b"", 0, "", (tuple(ProbeObservation(s, "", "", {}) for s in steps),))


@pytest.mark.parametrize(
    ("probe", "earlier", "is_forked"),
    [
        (KILLED, [result_with(SlaveStep.CHECKPOINT, SlaveStep.WRITE)], True),
        (Probe((Trait.FAST_CLOCK,)), [result_with()], True),
        (KILLED, [], False),
        (KILLED, [result_with(), result_with(SlaveStep.WRITE_ON_IMPORT)], False),
        (KILLED, [result_with(SlaveStep.SHARED_WRITE)], False),
        (KILLED, [result_with(SlaveStep.UNSEEN_SHARED_WRITE)], False),
        (Probe(FOREIGN_TRAITS), [result_with()], False),
        (Probe((Trait.FIXED_RANDOM,)), [result_with()], False),
        (Probe(other_job=OtherJob(0, Sharing.CONCURRENT)), [result_with()], False),
    ],
)
def test_probe_is_forked_only_if_imports_cannot_matter(probe, earlier, is_forked):
    assert may_fork(probe, earlier) is is_forked


def job_of(slaves, tmp_path, source):
    workdir = Workdir(tmp_path / "app", {"app_slave.py": source})
    packed = packing.pack(workdir.path, "app_slave.py")
    archive = tmp_path / f"{packed.digest}.zip"
    archive.write_bytes(packed.data)
    return DistinctJob(slaves.keep_archive(archive), "app_slave.py", codec.encode(0), 60, 1e9, 1e9)


REPORTS_ITS_PROCESS = """\
import os, sys, timeit
from pyboinc import pyboinc_load_checkpoint, pyboinc_return_output, pyboinc_save_checkpoint
first_hash = pyboinc_load_checkpoint()
if first_hash is None:
    pyboinc_save_checkpoint(hash("text"))
print("colorsys" in sys.modules, first_hash, hash("text"), os.environ["HOME"].endswith("/home"))
timeit.default_timer()
pyboinc_return_output(0)
"""


def hash_with_seed(seed):
    command = sys.executable, "-c", "print(hash('text'))"
    return subprocess.check_output(command, env={"PYTHONHASHSEED": str(seed)}, text=True).strip()


@pytest.mark.linux
def test_forked_job_resumes_with_its_files_and_another_hash_seed(tmp_path):
    with closing(Slaves(tmp_path / "slaves", 1, "fork", 1_000)) as slaves:
        slaves.prepare_workers(["colorsys", "timeit"])
        job = job_of(slaves, tmp_path, REPORTS_ITS_PROCESS)
        fresh = slaves.probe(job, Probe())
        forked = slaves.probe(job, KILLED)
    first, second = map(hash_with_seed, (HASH_SEED, HASH_SEED + 1))
    assert fresh.stderr.split() == ["False", "None", first, "True"]
    assert forked.stderr.split() == ["True", first, second, "True"]
    assert (forked.exit_code, len(forked.observed(SlaveStep.KILLED))) == (0, 1)
    assert fresh.observed(SlaveStep.CLOCK) == forked.observed(SlaveStep.CLOCK) != []


RETURNS_A_VARYING_VALUE = """\
import datetime, sys
from pyboinc import pyboinc_get_input, pyboinc_return_output
is_forked = "colorsys" in sys.modules
print(is_forked)
value = pyboinc_get_input()
now = datetime.datetime.now().timestamp()  # as a library would, past any fake clock
pyboinc_return_output(now if value == "time" else 1 / is_forked if value == "fails" else is_forked)
"""


@pytest.mark.linux
@pytest.mark.parametrize(
    ("output", "is_forked"), [("time", True), ("state of the worker", False), ("fails", False)]
)
def test_job_is_forked_only_if_a_new_interpreter_returns_the_same_apart_from_times(
    tmp_path, output, is_forked
):
    with closing(Slaves(tmp_path / "slaves", 1, "fork", 1_000)) as slaves:
        slaves.prepare_workers(["colorsys"])
        job = job_of(slaves, tmp_path, RETURNS_A_VARYING_VALUE)._replace(input=codec.encode(output))
        *_, last = [slaves.probe(job, Probe(repetition=number)) for number in range(3)]
        of_other_job = slaves.probe(job._replace(occurrence=1), Probe())
    assert last.stderr.split()[0] == of_other_job.stderr.split()[0] == str(is_forked)


@pytest.mark.linux
@pytest.mark.parametrize(
    ("traits", "output", "is_forked"),
    [
        (FOREIGN_TRAITS, "0", True),
        ((Trait.FIXED_RANDOM,), "datetime.datetime.now().timestamp()", True),
        ((Trait.FIXED_RANDOM,), "len(os.urandom(1))", False),
        ((Trait.TIME_ZONE,), "time.localtime(0).tm_min", False),
        ((Trait.LAST_BITS,), "0", False),
    ],
    ids=["foreign host", "varying output", "contact", "changed output", "trait of no fork"],
)
def test_set_of_traits_needs_one_interpreter_unless_it_affects_the_job(
    tmp_path, traits, output, is_forked
):
    source = "import datetime, os, sys, time, pyboinc\nprint('colorsys' in sys.modules)\n"
    with closing(Slaves(tmp_path / "slaves", 1, "fork", 1_000)) as slaves:
        slaves.prepare_workers(["colorsys"])
        job = job_of(slaves, tmp_path, f"{source}pyboinc.pyboinc_return_output({output})")
        slaves.probe(job, Probe())
        results = [slaves.probe(job._replace(occurrence=n), Probe(traits)) for n in range(2)]
    assert [result.stderr.split()[0] for result in results] == ["False", str(is_forked)]


@pytest.mark.linux
def test_write_of_a_package_on_import_is_observed(tmp_path, monkeypatch):
    (tmp_path / "library").mkdir()
    (tmp_path / "library/logs_on_import.py").write_text("open('import.log', 'w').close()")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "library"))
    source = f"__import__('logs_' + 'on_import')\n{REPORTS_ITS_PROCESS}"
    with closing(Slaves(tmp_path / "slaves", 1, "fork", 1_000)) as slaves:
        assert slaves.probe(job_of(slaves, tmp_path, source), Probe()).observed(
            SlaveStep.WRITE_ON_IMPORT
        )


MEETS_THE_OTHER_JOB = """\
from pyboinc import pyboinc_get_input, pyboinc_return_output
if mode := ["", "r", "w"][pyboinc_get_input()]:
    open("PIPE", mode).close()
pyboinc_return_output(0)
"""


def test_job_that_waits_behind_a_long_one_gets_another_worker(tmp_path):
    """The second job blocks until the third runs."""
    Workdir(tmp_path / "place").mkfifo("pipe")
    source = MEETS_THE_OTHER_JOB.replace("PIPE", str(tmp_path / "place/pipe"))
    isolation = "fork" if sys.platform == "linux" else "spawn"
    with closing(Slaves(tmp_path / "slaves", 2, isolation, 1_000)) as slaves:
        first = job_of(slaves, tmp_path, source)
        jobs = [first._replace(input=codec.encode(number)) for number in range(3)]
        for job in jobs:
            slaves.submit(job)
        assert all(slaves.exit_of(job).output_file for job in jobs)
