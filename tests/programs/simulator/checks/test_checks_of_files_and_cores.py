"""``pyboinc simulate`` runs and checks programs with large inputs, output files and several cores.

In ``make_program(slave, ...)``, *slave* is code that computes ``output`` from ``number``, which is
1, 2 and so on.  *handler* is the body of ``handle_result``, and *more* holds further arguments of
``pyboinc_master``.
"""

from __future__ import annotations

import os
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from job_hosts.computers import ISOLATION
from pyboinc_simulator.campaign.campaign import Campaign
from pyboinc_simulator.campaign.master_program import MasterProgram
from pyboinc_simulator.campaign.scenario import Scenario
from simulations.planted_bugs import make_program, simulate, write_program

from pyboinc.shipping.analysis.job_files import MAX_ARCHIVE_BYTES

LARGE = MAX_ARCHIVE_BYTES + 1
ROWS = 'outputs=["*.txt"]'
WRITES_ROWS = """\
with open("rows.txt", "w", encoding="ascii") as file:
    print("square", number * number, file=file)
output = {}"""
READS_ROWS = 'results[job.input] = job.files["rows.txt"].read_text().strip()'


def write_sparse(path: Path, beginning: bytes, size: int = LARGE) -> None:
    path.write_bytes(beginning)
    os.truncate(path, size)


def check_of(report: dict[str, Any], name: str) -> dict[str, Any]:
    return next(check for check in report["checks"] if check["name"] == name)


def only_finding(report: dict[str, Any]) -> dict[str, Any]:
    (finding,) = report["findings"]
    return {**finding, "evidence": "\n".join(finding["evidence"])}


# ---------------------------------------------------------------- correct programs

USES_EVERYTHING = """\
from pathlib import Path
from pyboinc import pyboinc_cores
with Path("large.bin").resolve().open("rb") as large:
    text = f"{large.read(3).decode()} {Path(f'part{number}.dat').read_bytes().decode()}"
Path("rows.txt").write_bytes(text.encode())
output = pyboinc_cores(), os.environ["OMP_NUM_THREADS"]"""


def test_master_with_files_and_cores_passes_every_check(tmp_path: Path) -> None:
    handler = 'results[job.input] = output, job.files["rows.txt"].read_text()'
    files = make_program(USES_EVERYTHING, jobs=2, handler=handler, more='include=["large.bin"]')
    files["app_master.py"] = files["app_master.py"].replace(
        '.py", number)', '.py", number, include=[f"part{number}.dat"], cores=1 + number)'
    )
    program = write_program(tmp_path, files | {"part1.dat": "one", "part2.dat": "two"})
    write_sparse(program.with_name("large.bin"), b"big")
    before = sorted(os.listdir(program.parent))

    flags = "--outputs=*.txt", "--quorum=2", "--fault=wrong=0.3", "--master-crashes=2"
    report = simulate(program, *flags, "--seeds=2")

    assert (report["findings"], report["complete"]) == ([], True)
    assert report["answer"] == ["answer [(1, ((2, '2'), 'big one')), (2, ((3, '3'), 'big two'))]"]
    assert sorted(os.listdir(program.parent)) == before


POOL = """\
import os
from pathlib import Path
from pyboinc import Executor, pyboinc_cores

def work(name):
    with open(name, "rb") as large:
        Path(f"{name}.txt").write_bytes(large.read(3) + b" %d" % pyboinc_cores())
    return 1.5

if __name__ == "__main__":
    with Executor() as pool:
        list(pool.map(work, ["a.bin", "b.bin"]))
    END
"""


def test_large_input_is_not_taken_for_a_file_that_the_job_has_written(tmp_path: Path) -> None:
    files = make_program("output = number", jobs=2, more='include=["large.bin"]')
    program = write_program(tmp_path, files)
    write_sparse(program.with_name("large.bin"), b"big")
    assert "large.bin" not in str(check_of(simulate(program, "--select=checkpoint"), "checkpoint"))


def test_pool_with_files_and_cores_has_its_local_answer(tmp_path: Path) -> None:
    end = 'print(Path("a.bin.txt").read_text(), Path("b.bin.txt").read_text())'
    program = write_program(tmp_path, {"app_master.py": POOL.replace("END", end)})
    write_sparse(program.with_name("a.bin"), b"one")
    write_sparse(program.with_name("b.bin"), b"two", size=3)

    flags = "--outputs=*.txt", "--cores=2", "--quorum=2", "--select=baseline,portability"
    report = simulate(program, *flags)

    assert (report["findings"], report["complete"]) == ([], True)
    assert report["answer"] == ["one 2 two 2"]
    assert not list(program.parent.glob("*.txt"))


def test_files_of_a_pool_are_its_answer_even_if_a_local_run_has_left_them(tmp_path: Path) -> None:
    files = {"a.bin": "one", "b.bin": "two", "a.bin.txt": "one 1", "b.bin.txt": "two 1"}
    program = write_program(tmp_path, files | {"app_master.py": POOL.replace("END", "")})
    report = simulate(program, "--outputs=*.txt", "--select=baseline")
    assert report["findings"] == []
    assert "compares a.bin.txt, b.bin.txt" in check_of(report, "baseline")["exercised"]


def test_returned_files_are_the_answer_of_a_master_that_prints_nothing(tmp_path: Path) -> None:
    files = make_program(WRITES_ROWS.format(None), more=ROWS, end="")
    report = simulate(write_program(tmp_path, files), "--select=baseline")
    assert report["findings"] == []
    assert "compares the files that its jobs returned" in check_of(report, "baseline")["exercised"]


WRITES_PICTURE = """\
with open("plot.png", "wb") as file:
    file.write(bytes([255, number]))
output = number * 1.5"""


def test_returned_pictures_are_not_said_to_be_compared(tmp_path: Path) -> None:
    files = make_program(WRITES_PICTURE, more='outputs=["*.png"]', end="")
    check = check_of(simulate(write_program(tmp_path, files), "--select=baseline"), "baseline")
    assert not any("compares" in line for line in check["exercised"])
    assert "plot.png: logs and pictures may differ between runs" in check["not_checked"]


def test_returned_picture_does_not_make_up_for_an_answer_that_varies(tmp_path: Path) -> None:
    end = "import random; print(sum(results.values()) + random.SystemRandom().random())"
    files = make_program(WRITES_PICTURE, jobs=3, more='outputs=["*.png"]', end=end)
    report = simulate(write_program(tmp_path, files), "--select=baseline,order")
    assert "could not be compared" in str(report["findings"])


FORGETS_ROWS = """\
from pyboinc import pyboinc_load_checkpoint, pyboinc_save_checkpoint
rows = []
for row in range(pyboinc_load_checkpoint() or 0, 4):
    rows.append(row)
    pyboinc_save_checkpoint(row + 1)
with open("well_log.csv", "w", encoding="ascii") as file:
    print(rows, file=file)
output = None"""


@pytest.mark.parametrize("is_read", [True, False])
def test_changed_log_counts_only_if_it_reaches_the_answer(tmp_path: Path, is_read: bool) -> None:
    handler = "results[job.input] = " + ("job.files[0].read_text()" if is_read else "1")
    files = make_program(FORGETS_ROWS, handler=handler, more='outputs=["*.csv"]')
    report = simulate(write_program(tmp_path, files), "--select=baseline,checkpoint")
    assert report["complete"] is not is_read
    assert ("job 0 returns another well_log.csv" in str(report)) is is_read


# ---------------------------------------------------------------- large inputs

COUNTS_READS = """\
reads = []
sys.addaudithook(lambda event, args: event == "open" and reads.append(str(args[0])))"""


def test_later_runs_neither_hash_nor_copy_a_large_file(tmp_path: Path) -> None:
    """Every master opens the file to look for credentials.  Hashing and copying open it again."""
    end = 'print(results[1], sum(name.endswith("large.bin") for name in reads))'
    slave = 'output = os.path.getsize("large.bin")'
    files = make_program(slave, before=COUNTS_READS, more='include=["large.bin"]', end=end)
    program = write_program(tmp_path, files)
    write_sparse(program.with_name("large.bin"), b"big")
    (keep := tmp_path / "kept").mkdir()

    with closing(Campaign(MasterProgram(program), 1, ISOLATION, 10**6)) as campaign:
        campaign.keep = keep
        runs = [campaign.baseline(), campaign.run_scenario(Scenario())]

    (first_size, first_reads), (size, reads) = (run.last_exit.stdout.split() for run in runs)
    assert first_size == size == str(LARGE)
    assert int(reads) == int(first_reads) - 2
    kept = [path.stat() for path in keep.rglob("*") if path.stat().st_size == LARGE]
    assert (len(kept), len({status.st_ino for status in kept})) == (4, 2)
    assert not campaign.scratch.exists()


def test_large_file_that_a_run_changes_is_hashed_again(tmp_path: Path) -> None:
    before = 'if os.path.exists("edit"): open("large.bin", "r+b", 0).write(b"new")'
    slave = 'output = open("large.bin", "rb").read(3)'
    files = make_program(slave, before=before, more='include=["large.bin"]')
    program = write_program(tmp_path, files)
    write_sparse(program.with_name("large.bin"), b"old")
    with closing(Campaign(MasterProgram(program), 1, ISOLATION, 10**6)) as campaign:
        runs = [campaign.baseline(), campaign.run_with_files({"edit": b""})]
    printed = [run.last_exit.stdout for run in runs]
    assert printed == ["answer [(1, b'old')]\n", "answer [(1, b'new')]\n"]


# ---------------------------------------------------------------- output files

WRITES_A_DATED_FILE = """\
import gzip
with gzip.GzipFile("rows.gz", "wb", mtime={}) as file:
    file.write(b"the same rows")
output = number"""


def test_time_stamp_in_a_file_is_found_under_a_quorum(tmp_path: Path) -> None:
    def check(mtime: int | None) -> dict[str, Any]:
        files = make_program(WRITES_A_DATED_FILE.format(mtime), more='outputs="*.gz", quorum=2')
        return simulate(write_program(tmp_path / str(mtime), files), "--select=determinism")

    finding = only_finding(check(mtime=None))
    assert "other bytes in rows.gz" in finding["evidence"]
    assert "the same bytes in rows.gz, whatever compare says" in finding["evidence"]
    assert (finding["cause"], finding["fix"]) == ("", "")
    assert check(mtime=0)["findings"] == []


def test_file_of_a_pool_that_differs_between_hosts_is_named(tmp_path: Path) -> None:
    pool = POOL.replace("END", "").replace("pyboinc_cores())", "os.getpid())")
    program = write_program(tmp_path, {"app_master.py": pool, "a.bin": "one", "b.bin": "two"})
    report = simulate(program, "--outputs=*.txt", "--quorum=2", "--select=determinism")
    assert "other bytes in b.bin.txt" in only_finding(report)["evidence"]


REPEATS_A_ROW = """\
for step in range(pyboinc_load_checkpoint() or 0, 2):
    with open("rows.txt", "a", encoding="ascii") as file:
        print("step", step, file=file)
    pyboinc_save_checkpoint(step + 1)
output = number"""


def test_resumed_job_that_changes_only_its_file_is_an_error(tmp_path: Path) -> None:
    """The master never looks at the file, as if it were read later with ``load_results``."""
    program = write_program(tmp_path, make_program(REPEATS_A_ROW, more=ROWS))
    scenario = "--scenario=job 0 is resumed before checkpoint 2"
    finding = only_finding(simulate(program, "--select=checkpoint", scenario))
    assert finding["severity"] == "error"
    assert "+ file rows.txt: step 1" in finding["evidence"]
    assert "job 0's rows.txt (- expected, + actual):" in finding["evidence"]


@pytest.mark.parametrize(("quorum", "passes"), [(1, False), (2, True)])
def test_wrong_file_is_reported_unless_a_quorum_stops_it(
    tmp_path: Path, quorum: int, passes: bool
) -> None:
    """Even a ``compare`` that accepts everything does not let a wrong file through."""
    types = "def compare(a, b): return True"
    files = make_program(WRITES_ROWS.format(None), types, more=f"{ROWS}, quorum={quorum}")
    report = simulate(write_program(tmp_path, files), "--scenario=job 0 returns a wrong output")
    assert (report["passed"], report["complete"]) == (passes, True)
    assert passes or "job 0's rows.txt" in only_finding(report)["evidence"]


def test_files_do_not_hide_a_compare_that_accepts_wrong_values(tmp_path: Path) -> None:
    handler = f"{READS_ROWS}, output"
    types = "def compare(a, b): return True"
    files = make_program(WRITES_ROWS.format(4), types, handler=handler, more=f"{ROWS}, quorum=2")
    finding = only_finding(simulate(write_program(tmp_path, files), "--select=validation"))
    assert finding["title"] == "compare accepts an output that is far off, and the answer changes"
    assert "+ answer [1, ['square 1', 7]]" in finding["evidence"]


def test_undeclared_file_of_any_job_is_pointed_out_but_fails_nothing(tmp_path: Path) -> None:
    """A master itself looks only at its outputs 1, 2, 4 and so on."""
    slave = 'if number in (3, 4): os.system(f": > left{number}")\noutput = number'
    program = write_program(tmp_path, make_program(slave, jobs=5))
    report = simulate(program, "--select=baseline", "--strict")
    (note,) = check_of(report, "baseline")["not_checked"]
    assert note.startswith("job 2 wrote left3, which stays")
    assert note.endswith("the setting outputs, as in outputs=['left*']; so did 1 other job")
    assert report["findings"] == []


# ---------------------------------------------------------------- cores


def test_job_larger_than_every_simulated_host_runs_with_a_note(tmp_path: Path) -> None:
    slave = "from pyboinc import pyboinc_cores\noutput = pyboinc_cores()"
    flags = "--cores=200", "--hosts=reference:2", "--select=limits,faults", "--failure-rate=0.5"
    report = simulate(write_program(tmp_path, make_program(slave)), *flags)
    assert (report["passed"], report["answer"]) == (True, ["answer [(1, 200)]"])
    assert "the 200 cores that a job needs" in check_of(report, "limits")["not_checked"][0]


def test_credential_that_would_stop_a_real_run_gets_a_warning(tmp_path: Path) -> None:
    token = "ghp_" + "a1B2c3D4e5F6" * 3
    files = make_program(f"TOKEN = {token!r}\noutput = number")
    report = simulate(write_program(tmp_path, files), "--select=baseline")
    (finding,) = map(str, report["findings"])
    assert "a run on other computers would stop, because app_slave.py" in finding
    assert check_of(report, "baseline")["status"] == "warning" and token not in finding
