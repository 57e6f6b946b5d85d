"""Tests that a host's pickle is loaded only under ``trust_results``, and only by the program."""

from __future__ import annotations

import pickle
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import pytest
from pools.served_pools import run
from runs.masters import Workdir

from pyboinc import codec
from pyboinc.errors import ConfigurationError, RejectedResult
from pyboinc.jobs.backend_api.hosts import FORWARDING_LAB, LAB, THIS_COMPUTER, VOLUNTEERS
from pyboinc.pools.job_output import UnloadedPickle, unpack_output
from pyboinc.pools.remote.packing.requirements import Requirements
from pyboinc.pools.remote.results.host_pickles import HostPickles, load_pickles
from pyboinc.pools.remote.results.sent_jobs import SentJobs
from pyboinc.shipping.validation.job_formats import format_of
from pyboinc.slave.call_format import join_pickles

PAYLOAD = b"cbuiltins\nprint\n(Vloaded\ntR."
RAW_OUTPUT = join_pickles([None], {0: PAYLOAD}), {}

SCRIPT = """
import os
from pyboinc import ProcessPoolExecutor

class Model:
    def __init__(self, size):
        self.size = size
        self.path = os.path.abspath("fit.py")
    def __setstate__(self, state):
        vars(self).update(state)

def fit(size):
    return Model(size)

if __name__ == "__main__":
    with ProcessPoolExecutor() as pool:
        print([(model.size, os.path.relpath(model.path)) for model in pool.map(fit, [1, 2])])
"""
ANSWER = "[(1, 'fit.py'), (2, 'fit.py')]\n"


def host_pickles(path, has_setting):
    directory = MagicMock(state=path, path=path, spool=[0], run_record=Mock(token="batch"))
    return HostPickles(directory, Mock(trust_results=has_setting, public_hosts=False))


@pytest.mark.parametrize("lacks", [None, "setting", "job's setting", "job's hosts", "later hosts"])
def test_pickle_is_loaded_only_if_run_and_job_trust_its_host(tmp_path, monkeypatch, capsys, lacks):
    requirements = Requirements(
        are_hosts_private=lacks != "job's hosts", trusts_results=lacks != "job's setting"
    )
    monkeypatch.setattr(SentJobs, "get", lambda *_: SimpleNamespace(requirements=requirements))
    host_pickles(tmp_path, False).check_hosts(LAB if lacks == "later hosts" else THIS_COMPUTER)
    output = unpack_output(None, None, RAW_OUTPUT)
    output = host_pickles(tmp_path, lacks != "setting").load_if_trusted(0, output)
    assert capsys.readouterr().out == ("" if lacks else "loaded\n")
    assert isinstance(output.exceptions.get(0), UnloadedPickle) == bool(lacks)


@pytest.mark.parametrize(
    "hosts", [VOLUNTEERS, FORWARDING_LAB, LAB], ids=["project", "forwards", "lab"]
)
def test_trust_is_refused_for_public_hosts(tmp_path, hosts):
    with pytest.raises(ConfigurationError, match="only for private hosts"):
        host_pickles(tmp_path, True).check_hosts(hosts)


def test_commands_and_pages_show_only_the_size_of_a_pickle(capsys):
    job_input = codec.encode((bytes(16), [[1]]))
    texts = format_of("fit.f.call.py").texts(job_input, codec.encode(RAW_OUTPUT))
    assert texts.calls == f"f(1) = <{len(PAYLOAD)} bytes, which only the program itself can read>"
    assert not capsys.readouterr().out


@pytest.mark.parametrize("pickles", [{1: b""}, {-1: b""}, {0: "text"}, [b""]])
def test_malformed_list_of_pickles_is_rejected(pickles):
    with pytest.raises(RejectedResult):
        unpack_output(None, None, (join_pickles([None], pickles), {}))


def test_unreadable_pickle_fails_only_its_call():
    pickles = {0: b"cabsent_package\nModel\n.", 1: pickle.dumps(7)}
    output = load_pickles(unpack_output(None, None, (join_pickles([None] * 2, pickles), {})), "/")
    assert "cannot be unpickled on this computer (ModuleNotFoundError" in str(output.exceptions[0])
    assert output.result_or_error(1) == 7


@pytest.mark.usefixtures("trusted_cache")
def test_setting_that_a_refusal_names_works_until_hosts_are_public(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": SCRIPT})
    refused = run(workdir, "fit.py", code=2)
    assert "give the pool trust_results=True" in refused.stderr
    assert run(workdir, "fit.py", "--trust-results").stdout == ANSWER

    job_count = len(workdir.directory().spool)
    assert run(workdir, "fit.py", "--trust-results", PYBOINC_SERVE="").stdout == ANSWER
    assert len(workdir.directory().spool) == job_count

    public = run(workdir, "fit.py", "--trust-results", "--public-hosts", code=2)
    assert "only for private hosts" in public.stderr
    local = run(workdir, "fit.py", "--trust-results", PYBOINC_SERVE="")
    assert "may come from untrusted hosts: they are recomputed" in local.stderr
    assert local.stdout == ANSWER


def test_master_says_that_trust_has_no_effect(tmp_path):
    ran = Workdir(tmp_path, calls=1).run("--trust-results", "--quiet")
    assert "has no effect in this run: it is for pools" in ran.stderr
