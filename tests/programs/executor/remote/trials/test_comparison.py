"""Tests how a sandbox gets the files that its calls miss."""

from __future__ import annotations

from pools.pool_files import script
from pools.served_pools import run

GRANT_DURING_SANDBOX = """
    from pyboinc.executor.remote.trials import comparison
    comparison._may_overlap = lambda *_: False

    def compare(self, archive, local, calls, early=None, compare=comparison.CallComparer.compare):
        def run_job(*arguments, run_job=self._run_job):
            trial = run_job(*arguments)
            calls[0].extra_paths |= set(map(os.path.abspath, ["set0.txt", "set1.txt"]))
            return trial

        self._run_job = run_job
        return compare(self, archive, local, calls, early)

    comparison.CallComparer.compare = compare
    with Executor"""


def test_file_that_a_host_requests_while_the_sandbox_runs_still_counts_as_missed(tmp_path):
    workdir = script(tmp_path, "return Path(f'set{argument}.txt').read_text()", "", [0, 1])
    source = (workdir / "fit.py").read_text()
    (workdir / "fit.py").write_text(source.replace("\n    with Executor", GRANT_DURING_SANDBOX))
    (workdir / "set0.txt").write_text("a")
    (workdir / "set1.txt").write_text("b")
    assert run(workdir, "fit.py").stdout == "['a', 'b']\n"


def test_program_finds_a_directory_in_a_home_that_hosts_share(tmp_path):
    (tmp_path / "genomes").mkdir()
    (tmp_path / "genomes/a.fa").write_text("ACGT")
    body = """return os.popen(f"grep -rh ACGT {Path.home() / 'genomes'}").read()"""
    ran = run(script(tmp_path / "job", body, "", [0]), "fit.py", HOME=str(tmp_path))
    assert ran.stdout == "['ACGT\\n']\n"
    assert "hosts have only if they share your disk" in ran.stderr
