"""Tests masters whose jobs have large inputs, output files and several cores."""

from __future__ import annotations

import os
import sys
from collections import Counter

import pytest
from job_hosts.fake_client import FakeClient
from pools.hostile_outputs import MALFORMED, PATTERNS, UNDECLARED, output_with
from runs.masters import Workdir, crash, finish
from servers.served_masters import address_of, install_keys, wait_briefly

import pyboinc
from pyboinc import codec
from pyboinc.shipping.analysis.job_files import MAX_ARCHIVE_BYTES

MASTER = """
from pyboinc import pyboinc_call, pyboinc_master

lines = []

def make_calls():
    for number in range({calls}):
        pyboinc_call("app_slave.py", number, {of_call})

def handle_result(output, job):
    texts = {{name: path.read_text() for name, path in job.files.items()}}
    lines.append((job.input, output, texts))

pyboinc_master(make_calls, handle_result, {settings})
print(sorted(lines))
"""

SLAVE = """
import os, time
from pathlib import Path
from pyboinc import pyboinc_cores, pyboinc_get_input, pyboinc_return_output

number = pyboinc_get_input()
result = None
{body}
pyboinc_return_output(result)
"""

WRITES_A_FILE = "Path('out.txt').write_text(f'file {number}')"
WITH_FILES = "[(0, None, {'out.txt': 'file 0'}), (1, None, {'out.txt': 'file 1'})]\n"


def program(path, body, settings="", of_call="", calls=2):
    master = MASTER.format(calls=calls, of_call=of_call, settings=settings)
    return Workdir(path, {"app_master.py": master, "app_slave.py": SLAVE.format(body=body)})


def output_of(workdir, *flags):
    run = workdir.run(*flags)
    assert run.code == 0, run.stderr
    return run.stdout


def stored_files(workdir):
    return {path.name: path.stat().st_ino for path in (workdir / ".pyboinc/large").glob("*")}


# Large inputs.


def test_large_input_is_stored_once_apart_from_the_code(tmp_path):
    body = "result = open('data.bin').read(3), os.path.getsize('data.bin')"
    workdir = program(tmp_path, body, "include=['data.bin']", calls=1)
    (workdir / "data.bin").write_text("one")
    os.truncate(workdir / "data.bin", MAX_ARCHIVE_BYTES + 1)

    assert workdir.run(environ=crash("append large file", number=10)).killed
    assert output_of(workdir) == "[(0, ('one', 64000001), {})]\n"
    assert sum(path.stat().st_size for path in (workdir / ".pyboinc/bundles").iterdir()) < 10_000
    stored = stored_files(workdir)

    (workdir / "app_slave.py").write_text(SLAVE.format(body="result = open('data.bin').read(2)"))
    assert output_of(workdir, "--fresh") == "[(0, 'on', {})]\n"
    assert stored_files(workdir) == stored

    with open(workdir / "data.bin", "r+") as file:
        file.write("two")
    assert output_of(workdir, "--fresh") == "[(0, 'tw', {})]\n"
    assert len(stored_files(workdir)) == len(stored), "the earlier content is removed"
    assert stored_files(workdir).keys().isdisjoint(stored)


def test_job_gets_only_the_files_of_its_call_and_reruns_when_one_changes(tmp_path):
    body = "result = open(f'data/{number}.csv').read(), os.listdir('data')"
    workdir = program(tmp_path, body, of_call="include=[f'data/{number}.csv']")
    (workdir / "data").mkdir()
    (workdir / "data/0.csv").write_text("zero")
    (workdir / "data/1.csv").write_text("one")
    expected = "[(0, ('zero', ['0.csv']), {}), (1, ('one', ['1.csv']), {})]\n"
    assert output_of(workdir) == expected

    (workdir / "data/1.csv").write_text("changed")
    assert output_of(workdir) == expected.replace("one", "changed")
    assert workdir.calls() == 3


def test_job_that_writes_to_a_large_file_fails(tmp_path):
    body = "os.chmod('a.csv', 0o600); open('a.csv', 'r+').write('X')"
    workdir = program(tmp_path, body, "max_errors=1", "include=['a.csv']", calls=1)
    (workdir / "a.csv").write_text("data" * 500_000)
    run = workdir.run()
    assert "0 done, 1 failed" in run.stderr
    assert "a.csv was damaged, or changed by a job" in run.stderr
    assert (workdir / "a.csv").read_text() == "data" * 500_000


CALLS_FROM_A_HANDLER = """
from pyboinc import pyboinc_call, pyboinc_master

def handle_result(output, job):
    if job.input == 0:
        pyboinc_call("app_slave.py", 1, include=["1.dat"])
    else:
        print(output)

pyboinc_master(lambda: pyboinc_call("app_slave.py", 0), handle_result, include=["shared.bin"])
"""


def test_handlers_call_reruns_when_its_file_changes_and_copies_no_shared_data(tmp_path):
    workdir = program(tmp_path, "result = number and open(str(number) + os.extsep + 'dat').read()")
    (workdir / "app_master.py").write_text(CALLS_FROM_A_HANDLER)
    (workdir / "shared.bin").write_bytes(bytes(2_000_000))
    for content in ("first", "second"):
        (workdir / "1.dat").write_text(content)
        assert output_of(workdir) == f"{content}\n"
    assert sum(path.stat().st_size for path in (workdir / ".pyboinc/bundles").iterdir()) < 3_000_000


@pytest.mark.parametrize(
    ("include", "message"),
    [
        ("['missing.csv']", "include 'missing.csv' is not a file"),
        ("5", "include: 5"),
        ("['link.csv']", "leads out of the job directory"),
    ],
)
def test_call_with_a_file_that_cannot_be_sent_is_refused(tmp_path, include, message):
    workdir = program(tmp_path / "job", "", of_call=f"include={include}")
    (tmp_path / "outside.csv").write_text("")
    (workdir / "link.csv").symlink_to(tmp_path / "outside.csv")
    run = workdir.run()
    assert run.code != 0
    assert message in run.stderr


# Output files.


def test_files_reach_the_handler_also_in_a_replay_and_in_load_results(tmp_path):
    workdir = program(tmp_path, WRITES_A_FILE, "outputs=['*.txt']")
    assert workdir.run(environ=crash("unpack output", number=2)).killed
    assert output_of(workdir) == WITH_FILES

    for path in (workdir / ".pyboinc/outputs").glob("*/out.txt"):
        assert not os.access(path, os.X_OK)
        path.write_text("changed by the user")
    assert output_of(workdir) == WITH_FILES
    assert workdir.calls() == 2

    results = list(pyboinc.load_results(tmp_path))
    assert [(each.input, each.output) for each in results] == [(0, None), (1, None)]
    files = results[1].files
    assert files["out.txt"].read_text() == "file 1"
    assert list(files) == files[:] == [files[0]]
    assert "out.txt" in files
    with pytest.raises(KeyError, match=r"has not returned in\.txt, but out\.txt"):
        files["in.txt"]

    workdir.run("--yes", command=[sys.executable, "-m", "pyboinc", "clean"])
    assert list(tmp_path.rglob("out.txt")) == []
    with pytest.raises(pyboinc.ConfigurationError, match="has no results"):
        pyboinc.load_results(tmp_path)


def test_load_results_says_how_many_jobs_it_leaves_out(tmp_path, capfd):
    workdir = program(tmp_path, "assert number", "outputs=['b'], max_errors=1", calls=4)
    workdir.run()
    next((workdir / "old").glob("*_1.out")).write_bytes(output_with({"a.txt": b""}))
    next((workdir / "old").glob("*_2.out")).unlink()

    assert [result.input for result in pyboinc.load_results(tmp_path)] == [3]
    assert capfd.readouterr().err == (
        "pyboinc: load_results left out 3 jobs: 1 failed, 1 refused (its file 'a.txt' does not "
        "match the setting outputs), 1 unfinished\n"
    )


def test_files_of_a_slave_without_outputs_are_kept_and_named_once(tmp_path):
    body = "file = open(f'fit_{number}.h5', 'w'); file.write('fit'); Path('run.log').touch()"
    workdir = program(tmp_path, body)
    run = workdir.run("--quiet")
    assert run.stdout == "[(0, None, {'fit_0.h5': 'fit'}), (1, None, {'fit_1.h5': 'fit'})]\n"
    assert run.stderr.count("add outputs=['fit_*.h5']") == 1
    assert "stays on the computer" not in run.stderr
    assert [len(result.files) for result in pyboinc.load_results(tmp_path)] == [1, 1]


@pytest.mark.parametrize(
    ("body", "name"),
    [
        ("Path('big.txt').write_text('x' * 10_000)", "big.txt"),
        ("Path('made.py').touch()", "made.py"),
        ("os.symlink('/', 'link')", "link"),
    ],
)
def test_undeclared_file_that_cannot_be_kept_is_named_whichever_job_writes_it(tmp_path, body, name):
    settings = "max_output=10_000, workers=1"
    run = program(tmp_path, f"if number == 2: {body}", settings, calls=3).run("--quiet")
    assert run.stdout == f"{[(number, None, {}) for number in range(3)]}\n"
    assert f"job 2 wrote {name}, which stays on the computer" in run.stderr
    assert f"outputs=['{name}']" in run.stderr


def test_undeclared_files_that_fit_are_kept_although_another_does_not(tmp_path):
    body = f"Path('big.txt').write_text('x' * 10_000); {WRITES_A_FILE}"
    run = program(tmp_path, body, "max_output=10_000").run("--quiet")
    assert run.stdout == WITH_FILES
    assert "wrote big.txt, which stays on the computer" in run.stderr


@pytest.mark.parametrize("settings", ["quorum=2", "outputs=['*.csv']"])
def test_scratch_file_is_only_named_under_a_quorum_or_with_outputs(tmp_path, settings):
    body = "Path('scratch').write_text(str(time.time_ns()))"
    run = program(tmp_path, body, settings, calls=1).run("--quiet")
    assert (run.code, run.stdout) == (0, "[(0, None, {})]\n")
    assert "name the file in the setting outputs, as in outputs=['scratch']" in run.stderr


def test_unclosed_file_of_a_script_is_returned_whole(tmp_path):
    body = "file = open('out.txt', 'w'); file.write(f'file {number}')"
    assert output_of(program(tmp_path, body, "outputs=['out.txt']")) == WITH_FILES


def test_file_beside_the_slave_fails_the_job_instead_of_being_lost(tmp_path):
    body = "Path(__file__).with_name('out.txt').write_text('lost')"
    run = program(tmp_path, body, "outputs=['*.txt'], max_errors=1", calls=1).run()
    assert "out.txt was written relative to __file__" in run.stderr


def test_output_of_ten_times_the_limit_fails_only_its_job(tmp_path):
    body = "Path('out.txt').write_text('x' * 100_000 * number)"
    run = program(tmp_path, body, "outputs=['out.txt'], max_output=10_000, max_errors=1").run()
    assert "1 done, 1 failed" in run.stderr
    assert "max_output" in run.stderr.replace("-", "_")


def test_quorum_compares_files(tmp_path):
    body = "Path('out.txt').write_text(str(number and time.time_ns()))"
    run = program(tmp_path, body, "outputs=['out.txt'], quorum=2, max_errors=1").run()
    assert "1 done, 1 failed" in run.stderr
    assert "returned files must have the same bytes" in run.stderr


def test_no_hostile_output_of_a_host_reaches_the_handler_or_the_disk(tmp_path):
    """The first instance of each job returns a hostile output, and the next an honest one."""
    hostile = [*(data for data, _ in MALFORMED.values()), *UNDECLARED.values()]
    workdir = program(tmp_path / "job", "", f"outputs={PATTERNS}", calls=len(hostile))
    install_keys(workdir / ".pyboinc/local")
    master = workdir.start("--serve=127.0.0.1:0", command=[sys.executable, "app_master.py"])
    address = address_of(workdir, master)
    attempts = Counter()
    host_count = 0
    while wait_briefly(master):
        host_count += 1  # a new host each time, since one that keeps failing gets no more work
        client = FakeClient(address.keys[0], address.post, f"{host_count:032x}", cpus=64)
        try:
            client.ask()
            for name, task in client.tasks.items():
                honest = output_with({"a.txt": b"honest"}, codec.encode(1))
                client.finish(name, honest if attempts[task.sequence] else hostile[task.sequence])
                attempts[task.sequence] += 1
            client.ask(seconds=0)
        except OSError:
            continue  # the server is starting, or has just ended

    run = finish(master)
    expected = [(number, 1, {"a.txt": "honest"}) for number in range(len(hostile))]
    assert run.stdout == f"{expected}\n", run.stderr
    assert min(attempts.values()) == 2
    assert {path.name for path in (workdir / ".pyboinc/outputs").glob("*/*")} == {"a.txt"}
    assert list(tmp_path.rglob("escaped.txt")) == []


# Several cores.


def test_job_knows_its_cores_and_has_as_many_threads(tmp_path):
    body = "result = pyboinc_cores(), os.environ['OMP_NUM_THREADS']"
    run = program(tmp_path, body, of_call="cores=1 + 2 * number").run()

    assert run.stdout == "[(0, (1, '1'), {}), (1, (3, '3'), {})]\n"
    assert "a job needs 3 cores, but this computer has 1 worker" in run.stderr


def test_emulator_runs_no_more_cores_than_it_has_workers(tmp_path):
    body = "start = time.time(); time.sleep(0.1); result = start, time.time(), pyboinc_cores()"
    workdir = program(tmp_path, body, of_call="cores=1 + number % 3", calls=6)
    output_of(workdir, "--workers=3")

    jobs = [result.output for result in pyboinc.load_results(tmp_path)]
    assert [cores for _, _, cores in jobs] == [1, 2, 3, 1, 2, 3]
    for moment, _, _ in jobs:
        assert sum(cores for start, end, cores in jobs if start <= moment < end) <= 3


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ("cores=0", "cores"),
        ("cores=1000", "512"),
        ("outputs=['../a']", "leads out of a job's working directory"),
        ("outputs=['.cache']", "names a hidden file"),
        (r"outputs=['a\\b']", "has a backslash"),
    ],
)
def test_invalid_setting_gets_one_line(tmp_path, setting, message):
    run = program(tmp_path, "", setting).run()
    line, location = run.stderr.splitlines()
    assert message in line
    assert "app_master.py, line" in location


@pytest.mark.parametrize(
    ("search", "is_reported"),
    [
        ("list(sample.glob('*.txt'))", True),
        ("(sample / bytes.fromhex('622e747874').decode()).exists()  # b.txt would be sent", True),
        ("list(sample.glob('a.*')), (sample / 'c.txt').exists()", False),
    ],
)
def test_search_beside_a_calls_own_file_is_reported_if_it_misses_one(tmp_path, search, is_reported):
    body = f"sample = Path(f'sample{{number}}'); {search}"
    workdir = program(tmp_path, body, of_call="include=[f'sample{number}/a.txt']")
    for name in ("sample0/a.txt", "sample1/a.txt", "sample1/b.txt"):
        (workdir / name).parent.mkdir(exist_ok=True)
        (workdir / name).write_text(name)
    run = workdir.run()
    assert run.code == 0, run.stderr
    assert ("has searched for files" in run.stderr) is is_reported
    assert (
        "job 1 has searched for files, but did not get sample1/b.txt" in run.stderr
    ) is is_reported


def test_job_that_returns_files_is_reported_if_its_search_misses_one(tmp_path):
    body = "import glob; result = len(glob.glob(str(number) + '/*'))"
    workdir = program(tmp_path, body, "outputs=['out.txt']")
    (workdir / "1").mkdir()
    (workdir / "1/scan.dat").write_text("1")
    for _ in ("computed", "replayed"):
        stderr = workdir.run("--quiet").stderr
        assert stderr.count("job 1 has searched for files, but did not get 1/scan.dat") == 1

    run = workdir.run("--include=1", "--fresh")
    assert (run.stdout, "searched" in run.stderr) == ("[(0, 0, {}), (1, 1, {})]\n", False)


def test_missed_files_are_reported_until_every_job_has_got_them(tmp_path):
    body = "import glob; result = len(glob.glob(str(number) + '/*'))"
    for number in range(2):
        (tmp_path / str(number)).mkdir()
        (tmp_path / f"{number}/scan.dat").write_text("1")
    assert "job 0 has" in program(tmp_path, body, "outputs=['a']").run("--workers=1").stderr

    of_call = "include=['0/scan.dat'] if number == 0 else []"
    assert "job 1 has searched" in program(tmp_path, body, "outputs=['a']", of_call).run().stderr


@pytest.mark.parametrize(
    "statement",
    [
        "tempfile.TemporaryDirectory(dir='.').cleanup()",
        "os.path.exists(f'step{n}')",
        "os.listdir()",
    ],
)
def test_many_scratch_files_are_not_taken_for_a_search_of_everything(tmp_path, statement):
    body = f"import tempfile\nfor n in range(200): {statement}"
    workdir = program(tmp_path, body, "outputs=['a']", calls=1)
    (workdir / "README.md").write_text("not sent")
    run = workdir.run("--quiet")
    assert (run.code, run.stderr) == (0, "")


@pytest.mark.parametrize("parent", ["Path(os.pardir)", "Path(__file__).resolve().parent.parent"])
def test_file_above_the_working_directory_is_reported_as_left_behind(tmp_path, parent):
    body = f"up = {parent} / 'results'; up.mkdir(exist_ok=True); (up / str(number)).touch()"
    run = program(tmp_path, body, calls=1).run()
    assert "job 0 wrote ../results/0 (outside the working directory" in run.stderr


def test_temporary_files_are_not_reported_as_left_behind(tmp_path):
    body = "import tempfile; Path(tempfile.mkdtemp(), str(number)).touch(); tempfile.mkstemp()"
    run = program(tmp_path, body, "outputs=['a']", calls=1).run()
    assert (run.code, "wrote" in run.stderr) == (0, False)


@pytest.mark.parametrize(("body", "is_told"), [(WRITES_A_FILE, True), ("", False)])
def test_handler_is_told_to_take_the_job_only_if_files_arrive(tmp_path, body, is_told):
    workdir = program(tmp_path, body, "outputs=['out.txt']", calls=1)
    master = workdir / "app_master.py"
    master.write_text(master.read_text().replace("make_calls, handle_result", "make_calls, print"))
    assert ("has no parameter `job`" in workdir.run().stderr) is is_told


def test_replay_warns_of_a_file_that_was_added_after_a_job_had_looked_for_it(tmp_path):
    body = "os.path.exists(str(number)); list(Path().glob(f'*.{number}'))"
    workdir = program(tmp_path, body, "outputs=['a']")
    assert "searched" not in workdir.run().stderr
    (workdir / "summary.0").write_text("written by the master, and like the job's scratch files")
    assert "searched" not in workdir.run().stderr
    (workdir / "1").write_text("optional")
    assert "job 1 has searched for files, but did not get 1," in workdir.run().stderr


@pytest.mark.parametrize("function", ["shutil.copy2", "os.replace"])
def test_sent_file_is_returned_if_another_replaces_it_with_the_same_date(tmp_path, function):
    body = f"import shutil; {function}('new.txt', 'best.txt')"
    settings = "include=['*.txt'], outputs=['best.txt', 'same.txt']"
    workdir = program(tmp_path, body, settings, calls=1)
    for name, text in {"new.txt": "new", "best.txt": "old", "same.txt": "old"}.items():
        (workdir / name).write_text(text)
    assert output_of(workdir) == "[(0, None, {'best.txt': 'new'})]\n"


def test_each_job_can_update_its_own_copy_of_a_sent_file_of_several_megabytes(tmp_path):
    body = "os.truncate('state', os.path.getsize('state') // 1_000_000)"
    workdir = program(
        tmp_path, f"import os; {body}", "include=['state'], outputs=['state']", calls=2
    )
    (workdir / "state").write_text("x" * 2_000_000)
    assert output_of(workdir) == "[(0, None, {'state': 'xx'}), (1, None, {'state': 'xx'})]\n"


def test_large_file_resolves_to_its_own_name_and_takes_none_of_the_jobs_disk(tmp_path):
    body = "result = os.path.relpath(Path(f'{number}.bin').resolve())"
    workdir = program(tmp_path, body, "disk='1MB'", "include=['0.bin']", calls=1)
    (workdir / "0.bin").write_text("x" * 3_000_000)
    assert output_of(workdir) == "[(0, '0.bin', {})]\n"


def test_run_says_once_that_results_are_kept_although_include_has_a_new_file(tmp_path):
    workdir = program(tmp_path, "", "include=['store']")
    (workdir / "store").mkdir()
    for name, is_new in (("a", False), ("b", True), ("b", False)):
        (workdir / "store" / name).touch()
        ran = workdir.run()
        assert (ran.code, "were computed without store/b" in ran.stderr) == (0, is_new)


@pytest.mark.parametrize(
    ("search", "is_reported"),
    [
        ("os.path.exists('gain.txt')", True),
        ("list(Path().glob('g*.txt'))", True),
        ("list(Path().glob('*.txt'))  # lists what it has written", False),
    ],
)
def test_missed_file_is_reported_even_if_it_matches_outputs(tmp_path, search, is_reported):
    workdir = program(tmp_path, f"{WRITES_A_FILE}; {search}", "outputs=['*.txt']", calls=1)
    (workdir / "gain.txt").write_text("2")
    for _ in ("computed", "replayed"):
        assert ("did not get gain.txt" in workdir.run().stderr) is is_reported


@pytest.mark.parametrize("outputs", ["", "outputs=['out.txt']"])
@pytest.mark.parametrize(("text", "is_reported"), [("new", True), ("old", False)])
def test_sent_file_that_a_job_changes_is_reported(tmp_path, outputs, text, is_reported):
    workdir = program(tmp_path, f"Path('d/a').write_text({text!r})", f"include=['d'], {outputs}")
    (workdir / "d").mkdir()
    (workdir / "d/a").write_text("old")
    assert ("wrote d/a" in workdir.run().stderr) is is_reported


def test_simulation_reports_an_unsent_file_that_a_job_only_tests_for(tmp_path):
    workdir = program(tmp_path, "result = os.path.exists(str(number))")
    (workdir / "1").write_text("optional")
    command = [sys.executable, "-P", "-m", "pyboinc", "simulate", "--select=portability"]
    assert "it looks for 1, which exists here" in workdir.run(command=command).stdout
