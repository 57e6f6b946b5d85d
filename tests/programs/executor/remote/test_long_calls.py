"""Tests calls that outlast their trial.

Here, ``compute()`` stands for hours of work: it never returns on the user's computer, and takes no
time on a host.  So each test also shows that no call runs to its end locally.
"""

from __future__ import annotations

import re
import signal
import zipfile
from pathlib import Path
from textwrap import dedent, indent

import pytest
from pools.served_pools import run
from runs.masters import Workdir

from pyboinc.executor.remote.packing.outlines import MAX_FILES

pytestmark = pytest.mark.linux

SCRIPT = """
import glob, os, subprocess, sys, time
from pathlib import Path
from pyboinc import ProcessPoolExecutor

def place():
    if os.path.isdir(".pyboinc"):
        return "fork"
    return "sandbox" if "-try-" in os.getcwd() else "host"

def compute():
    if place() != "host":
        os.system("sleep 600")

def wait_for_host():
    os.system("cd / && until grep -qs . {state}/arrived; do sleep 0.1; done")

def call(argument):
{body}

if __name__ == "__main__":
    from pyboinc.executor.remote.trials import function_trial, launcher
    function_trial.PROBE_SECONDS = 1
    launcher.MAX_TRIAL_SECONDS = {cut_off}
    from pyboinc.executor.remote import host_only_failures
    host_only_failures.FAR_SOONER = float("inf")  # these calls are meant to end sooner on a host
    from pyboinc.executor.dispatch.pool_master import PoolMaster

    def on_all_jobs_finished(master, wait=PoolMaster._wait_for_trial):
        os.system("cd / && echo yes > {state}/arrived")
        if os.getenv("BOINC_KILL"):
            os.kill(os.getpid(), 9)
        wait(master)

    PoolMaster._wait_for_trial = on_all_jobs_finished
    for arguments in {rounds}:
        with ProcessPoolExecutor() as pool:
            print(list(pool.map(call, arguments)))
"""
NO_TRIAL = {"PYBOINC_SKIP_TRIAL": "1"}


def project(path, body, files=(), rounds=([0, 1],), cut_off=1, signals=None):
    source = SCRIPT.format(
        body=indent(dedent(body), "    "),
        rounds=rounds,
        cut_off=cut_off,
        state=str(signals or path / ".pyboinc").lstrip("/"),
    )
    for name in files:
        (path / name).parent.mkdir(parents=True, exist_ok=True)
    return Workdir(path, {"fit.py": source, **dict(files)})


def job_count(workdir):
    return len(list((workdir / "old").iterdir()))


@pytest.mark.usefixtures("trusted_cache")
def test_files_written_at_the_end_arrive_and_the_next_run_reuses_them(tmp_path):
    body = """
        source, target = argument
        text = Path(source).read_text()
        compute()
        os.system(f"cp {source} {target}; echo {text} > logs/{text}; echo {text} >> all.txt")
        Path("scratch.tmp").write_text(text)
        with open("table.csv", "a") as file:
            file.write("# metals\\nname,x\\n" * (file.tell() == 0) + f"{text},1\\n")
    """
    files = {"1.in": "iron", "2.in": "tin", "out/2.dat": "of a plain run", "logs/earlier": ""}
    calls = [("1.in", "out/1.dat"), ("2.in", "out/2.dat")]
    workdir = project(tmp_path, body, files, [calls])
    for _ in ("computed", "cached"):
        assert "two calls have returned" not in run(workdir, "fit.py").stderr
        assert [(workdir / target).read_text() for _, target in calls] == ["iron", "tin"]
        assert (workdir / "logs/tin").exists()
        assert (workdir / "all.txt").read_text() == "iron\ntin\n"
        assert (workdir / "table.csv").read_text() == "# metals\nname,x\niron,1\ntin,1\n"
        assert job_count(workdir) == 2


def test_solver_replaces_the_old_output_that_its_command_names(tmp_path):
    body = """
        seconds = 0 if place() == "host" else 600
        subprocess.run(["sh", "solve.sh", str(seconds), f"out/{argument}.dat"])
    """
    files = {"solve.sh": "sleep $1 && echo new > $2", "out/0.dat": "old", "out/1.dat": "old"}
    run(project(tmp_path, body, files), "fit.py")
    assert [path.read_text() for path in tmp_path.glob("out/*")] == ["new\n"] * 2


def test_fully_tried_call_replaces_an_old_output_that_it_has_tested(tmp_path):
    body = """
        os.path.exists("out.txt")
        time.sleep(1.5 * (place() == "host"))  # longer than a host waits for the file's creation
        Path("out.txt").write_text("new")
    """
    workdir = project(tmp_path, body, {"out.txt": "old"}, [[0]], cut_off=60)
    run(workdir, "fit.py")
    assert (workdir / "out.txt").read_text() == "new"


def test_refused_file_is_placed_by_the_advised_setting_without_a_new_job(tmp_path):
    body = "(Path.cwd().parent / 'elsewhere/a.txt').write_text('a'); Path('Makefile').touch()"
    (tmp_path / "elsewhere").mkdir()
    workdir = project(tmp_path / "job", body, rounds=[[0]])
    stderr = run(workdir, "fit.py", code=1, **NO_TRIAL).stderr
    assert not (workdir / "Makefile").exists()

    run(workdir, "fit.py", PYBOINC_OUTPUTS=re.search(r"PYBOINC_OUTPUTS=(\S+),", stderr)[1])
    assert (tmp_path / "elsewhere/a.txt").read_text() == "a"
    assert (workdir / "Makefile").exists()
    assert job_count(workdir) == 1


def test_call_stops_at_each_missed_file_and_is_sent_again_with_it(tmp_path):
    body = """
        if not os.path.exists("optional.cfg"):
            time.sleep(600)
        solved = subprocess.check_output("python solver.py || sleep 600", shell=True, text=True)
        return solved.strip(), __import__("late").VALUE, glob.glob("parts/*.txt")
    """
    files = {
        "optional.cfg": "",
        "solver.py": "import physics",
        "physics.py": "print('solved')",
        "lib/unrelated.txt": "",
        "late/__init__.py": "VALUE = 3",
        "parts/a.txt": "",
    }
    ran = run(project(tmp_path, body, files, [[0]]), "fit.py", **NO_TRIAL)
    assert ran.stdout == "[('solved', 3, ['parts/a.txt'])]\n"
    assert "has missed optional.cfg on a host" in ran.stderr
    assert "include=['parts/*.txt']" in ran.stderr
    assert "unrelated" not in ran.stderr


def test_file_arrives_in_a_directory_that_the_function_spells_out(tmp_path):
    body = "compute(); Path(f'../results/fit_{argument}.txt').touch(); return argument"
    (tmp_path / "results").mkdir()
    stderr = run(project(tmp_path / "scripts", body), "fit.py").stderr
    assert sorted(path.name for path in tmp_path.glob("results/*")) == ["fit_0.txt", "fit_1.txt"]
    assert stderr.endswith("pyboinc: 2 files came back without a pattern, in ../results/\n")


PUBLIC = {"PYBOINC_PUBLIC_HOSTS": "1"}


def test_public_hosts_call_stops_at_a_variable_that_was_not_sent(tmp_path):
    workdir = project(tmp_path, "return os.getenv('QT_COLOUR') or time.sleep(600)", rounds=[[0]])
    environ = {"QT_COLOUR": "red", **PUBLIC, **NO_TRIAL}
    assert 'send_env = ["QT_COLOUR"]' in run(workdir, "fit.py", code=2, **environ).stderr
    assert run(workdir, "fit.py", PYBOINC_SEND_ENV="QT_COLOUR", **environ).stdout == "['red']\n"


def test_public_hosts_call_stops_at_a_command_line_that_was_not_sent(tmp_path):
    workdir = project(tmp_path, "return '--fast' in sys.argv", rounds=[[0]])
    assert "reads sys.argv" in run(workdir, "fit.py", "--fast", code=1, **PUBLIC, **NO_TRIAL).stderr


def test_private_host_gets_a_variable_and_the_command_line_on_request(tmp_path):
    workdir = project(tmp_path, "return os.getenv('QT_COLOUR'), '--fast' in sys.argv", rounds=[[0]])
    for colour in ("red", "blue"):
        ran = run(workdir, "fit.py", "--fast", QT_COLOUR=colour, **NO_TRIAL)
        assert ran.stdout == f"[({colour!r}, True)]\n"


def test_initializer_gets_a_variable_on_request(tmp_path):
    workdir = project(tmp_path, "return colour", rounds=[[0]])
    source = (workdir / "fit.py").read_text().replace("Executor()", "Executor(initializer=begin)")
    begin = "def begin():\n    global colour\n    colour = os.getenv('QT_COLOUR')\n\ndef place"
    (workdir / "fit.py").write_text(source.replace("def place", begin))
    assert run(workdir, "fit.py", QT_COLOUR="red", **NO_TRIAL).stdout == "['red']\n"


def test_existing_table_is_continued_or_replaced_as_it_would_be_locally(tmp_path):
    body = """
        path = f"{argument}.csv"
        if os.path.exists(path) and argument == "fresh":
            os.remove(path)
        with open(path, "a") as file:
            file.write("new\\n")
    """
    files = dict.fromkeys(["fresh.csv", "continued.csv"], "old\n")
    workdir = project(tmp_path, body, files, [["fresh", "continued"]])
    run(workdir, "fit.py", **NO_TRIAL)
    assert [(workdir / name).read_text() for name in files] == ["new\n", "old\nnew\n"]


def test_calls_that_share_an_existing_table_are_not_sent_again(tmp_path):
    body = """
        is_new = not os.path.exists("all.csv")
        with open("all.csv", "a") as file:
            file.write("n\\n" * is_new + f"{argument}\\n")
    """
    workdir = project(tmp_path, body, {"all.csv": "n\n9\n"})
    run(workdir, "fit.py", **NO_TRIAL)
    assert sorted((workdir / "all.csv").read_text().split()) == ["0", "1", "9", "n"]
    assert job_count(workdir) == 2


def test_edited_file_that_a_solver_updates_in_place_is_computed_again(tmp_path):
    body = "return subprocess.run(['sort', '-o', argument, argument])"
    workdir = project(tmp_path, body, rounds=[["a.log"]])
    for lines in ("21", "43"):
        (workdir / "a.log").write_text("\n".join(lines))
        assert "returncode=0" in run(workdir, "fit.py", **NO_TRIAL).stdout
        assert (workdir / "a.log").read_text().split() == sorted(lines)


def test_solver_gets_its_own_output_if_the_user_has_edited_it(tmp_path):
    body = "return subprocess.getoutput('f=state; cat $f.txt; echo done > $f.txt')"
    workdir = project(tmp_path, body, rounds=[[0]])
    for state in ("first", "second"):
        (workdir / "state.txt").write_text(state)
        assert run(workdir, "fit.py", **NO_TRIAL).stdout == f"[{state!r}]\n"


def stored_for_hosts(workdir):
    """Return all that the run has stored, with the members of its archives unpacked."""
    contents = []
    for path in filter(Path.is_file, (workdir / ".pyboinc").rglob("*")):
        contents.append(path.read_bytes())
        if zipfile.is_zipfile(path):
            with zipfile.ZipFile(path) as archive:
                contents += map(archive.read, archive.namelist())
    return b"".join(contents)


@pytest.mark.parametrize("environ", [{}, NO_TRIAL], ids=["tried", "untried"])
def test_file_is_sent_only_when_a_call_asks_for_it(tmp_path, environ):
    body = "return subprocess.getoutput(f'f=data/{argument}; cat $f.txt')"
    files = {f"data/{number}.txt": f"asked for {number}" for number in range(3)}
    files |= dict.fromkeys(["grades.csv", "data/7.txt", "data/1.bak"], "Q4711 has failed")
    workdir = project(tmp_path, body, files, [[0, 1, 2]], cut_off=60)
    ran = run(workdir, "fit.py", **environ)
    assert ran.stdout == "['asked for 0', 'asked for 1', 'asked for 2']\n"
    stored = stored_for_hosts(workdir)
    assert (b"asked for 1" in stored, b"Q4711 has failed" in stored) == (True, False)


def test_command_gets_the_matches_of_its_glob_and_the_run_names_what_else_it_lacks(tmp_path):
    body = "return subprocess.getoutput('cat parts/*; ls data $QT_COLOUR')"
    workdir = project(tmp_path, body, {"parts/a.txt": "a", "data/b.txt": ""}, [[0]])
    ran = run(workdir, "fit.py", QT_COLOUR="red", **NO_TRIAL)
    assert ran.stdout == "['ab.txt']\n"
    assert "include=['data']" in ran.stderr
    assert "send_env=['QT_COLOUR']" in ran.stderr


def test_program_gets_the_files_that_it_reads(tmp_path):
    body = """
        # Without its files, the program would spoil its output, and then run for hours.
        os.system('p=db/reads; cat $p.index > found.txt; grep -q ACG found.txt || sleep 600')
        return subprocess.getoutput("p=db/reads; cat $p.names")
    """
    files = {"db/reads.index": "ACG", "db/reads.names": "first", "db/other.txt": "old"}
    workdir = project(tmp_path, body, files, [[0]])
    ran = run(workdir, "fit.py", **NO_TRIAL)
    assert (ran.stdout, (workdir / "found.txt").read_text()) == ("['first']\n", "ACG")
    assert "may be wrong" not in ran.stderr

    (workdir / "db/reads.index").write_text("ACGT")
    run(workdir, "fit.py", **NO_TRIAL)
    assert (workdir / "found.txt").read_text() == "ACGT"


def test_files_outdate_a_result_that_has_only_tested_or_listed_them(tmp_path):
    body = """
        os.system("true")
        return os.path.exists("flag.txt"), len(glob.glob("parts/*"))
    """
    workdir = project(tmp_path, body, dict.fromkeys(["flag.txt", "parts/a"], "1"), [[0]])
    ran = run(workdir, "fit.py", **NO_TRIAL)
    assert ran.stdout == "[(True, 1)]\n"
    (workdir / "parts/a").unlink()
    assert run(workdir, "fit.py", **NO_TRIAL).stdout == "[(True, 0)]\n"


def test_untried_quick_call_gets_the_file_that_its_c_code_reads(tmp_path):
    body = """
        libc = __import__("ctypes").CDLL(None)
        return libc.open(b"other/table" if argument == 1 else b"table", 0) > 0
    """
    workdir = project(tmp_path, body, {"table": "1", "other/table": ""}, [[0, 1, 2]], cut_off=60)
    source = workdir / "fit.py"
    no_sample = "    function_trial.SAMPLE_SECONDS = 0\n    launcher.MAX"
    source.write_text(source.read_text().replace("    launcher.MAX", no_sample))
    assert run(workdir, "fit.py").stdout == "[True, True, True]\n"


def test_call_gets_all_matches_of_its_glob_at_once_and_may_extend_an_old_log(tmp_path):
    body = """
        numbers = [int(Path(name).read_text()) for name in glob.glob("runs/*/x.txt")]
        os.system("sh -c 'echo done >> solver.log'")
        return sum(numbers)
    """
    files = {f"runs/{number}/x.txt": f"{number}" for number in range(4)}
    workdir = project(tmp_path, body, {**files, "solver.log": "old"}, [[0]])
    assert run(workdir, "fit.py", **NO_TRIAL).stdout == "[6]\n"
    assert job_count(workdir) == 2


def test_program_neither_sees_nor_gets_files_that_must_not_leave(tmp_path):
    body = "return subprocess.getoutput('p=data/db; cat $p.ini 2> /dev/null; find .')"
    files = dict.fromkeys(["data/.hidden", "data/id_rsa", ".private/a.txt", "data/b.txt"], "")
    files["data/db.ini"] = "url = postgres://ann:Xk29vLq81zPw@db.example.org/survey"
    ran = run(project(tmp_path, body, files, [[0]]), "fit.py", **NO_TRIAL)
    assert "b.txt" in ran.stdout
    assert not re.search("hidden|id_rsa|private|db.ini|Xk29", ran.stdout)
    assert "has tried to read data/db.ini, which no host gets on request" in ran.stderr


def test_program_of_a_later_round_reads_the_file_of_an_earlier_one(tmp_path):
    body = """
        return subprocess.getoutput(f"n={argument}; echo $(cat $((n - 1)).txt) $n | tee $n.txt")
    """
    workdir = project(tmp_path, body, {"0.txt": "0"}, [[1], [2]])
    assert run(workdir, "fit.py", **NO_TRIAL).stdout == "['0 1']\n['0 1 2']\n"


def test_call_replaces_an_earlier_rounds_file_that_it_has_removed(tmp_path):
    body = """
        Path("steps.txt").unlink(missing_ok=True)
        with open("steps.txt", "a" if os.path.isfile("steps.txt") else "w") as file:
            file.write(str(argument))
    """
    workdir = project(tmp_path, body, rounds=[[1], [2]])
    run(workdir, "fit.py", **NO_TRIAL)
    assert (workdir / "steps.txt").read_text() == "2"


def test_run_warns_if_the_home_directory_leaves_a_program_without_an_outline(tmp_path):
    body = "return subprocess.getoutput('grep -r iron data')"
    workdir = project(tmp_path, body, {"data/a.txt": "iron"}, [[0]])
    stderr = run(workdir, "fit.py", HOME=str(tmp_path), **NO_TRIAL).stderr
    assert "whose reads its host cannot observe" in stderr
    assert "include=['data']" in stderr


def test_run_says_where_the_outline_of_a_large_directory_ends(tmp_path):
    files = {f"data/{number:04}.txt": "x" for number in range(MAX_FILES + 1)}
    workdir = project(tmp_path, "return subprocess.getoutput('true')", files, [[0]])
    stderr = run(workdir, "fit.py", **NO_TRIAL).stderr
    assert re.search(r"knows only the 2,000 files up to data/199\d.txt", stderr)


@pytest.mark.parametrize("secret", ["token.json", ".private"])
def test_public_host_gets_an_unread_argument_unless_it_may_be_secret(tmp_path, secret):
    files = dict.fromkeys(["a.csv", secret], "")
    body = "return os.system(f'test -e {argument}') == 0"
    workdir = project(tmp_path, body, files, [["a.csv"], [secret]])
    ran = run(workdir, "fit.py", code=2, PYBOINC_PUBLIC_HOSTS="1", **NO_TRIAL)
    assert ran.stdout == "[True]\n"
    assert f'include = ["{secret}"]' in ran.stderr


def test_function_is_tried_once_in_a_run(tmp_path):
    body = """
        if argument and place() != "host":
            os.abort()
        colour = os.environ["QT_COLOUR"]
        compute()
        return colour
    """
    ran = run(project(tmp_path, body, rounds=[[0], [1]]), "fit.py", QT_COLOUR="red")
    assert ran.stdout == "['red']\n" * 2


def test_difference_that_the_trial_finds_after_hosts_have_finished_stops_the_run(
    tmp_path, shared_with_trials
):
    body = """
        if place() != "host":
            wait_for_host()
        Path("out.txt").touch()
        return place() == "fork"
    """
    workdir = project(tmp_path, body, rounds=[[0]], cut_off=60, signals=shared_with_trials)
    for advice in ("the first jobs sent to your computers are cancelled", "gives True here"):
        ran = run(workdir, "fit.py", code=2)
        assert advice in ran.stderr
        assert not ran.stdout
        assert not (workdir / "out.txt").exists()


def test_first_jobs_are_not_used_if_the_trial_finds_another_input(tmp_path, shared_with_trials):
    body = """
        if place() != "host":
            wait_for_host()
        return subprocess.getoutput("cat table$(echo .txt)")
    """
    workdir = project(
        tmp_path, body, {"table.txt": "7"}, [[0]], cut_off=60, signals=shared_with_trials
    )
    ran = run(workdir, "fit.py", code=2, **PUBLIC)  # a private host notices the file itself
    assert not ran.stdout
    assert 'include = ["table.txt"]' in ran.stderr


def test_run_that_is_killed_during_the_trial_repeats_only_the_trial(tmp_path, shared_with_trials):
    body = """
        if place() != "host":
            wait_for_host()
        return argument
    """
    workdir = project(tmp_path, body, rounds=[[5]], cut_off=60, signals=shared_with_trials)
    run(workdir, "fit.py", code=-signal.SIGKILL, BOINC_KILL="1")
    ran = run(workdir, "fit.py", BOINC_KILL="", PYBOINC_VERBOSE="1")
    assert "trying call() here" in ran.stderr
    assert ran.stdout == "[5]\n"
    assert job_count(workdir) == 1


def test_solver_that_gives_up_at_once_under_a_hosts_conditions_stops_the_run(tmp_path):
    (tmp_path / "setup.sh").touch()
    files = {"solve.sh": "cat ../setup.sh && sleep 600"}
    workdir = project(tmp_path / "job", "os.system('sh solve.sh')", files, [[0]], cut_off=8)
    source = workdir / "fit.py"
    any_time = "from pyboinc.executor.remote.trials import comparison; comparison._EARLY_SHARE = 9"
    patched = source.read_text().replace("    launcher.MAX", f"    {any_time}\n    launcher.MAX")
    source.write_text(patched)
    stderr = run(workdir, "fit.py", code=2).stderr
    assert "takes long here, but ends at once there" in stderr
    assert "../setup.sh: No such file" in stderr


def test_calls_are_sent_if_the_trial_runs_out_of_memory(tmp_path):
    body = "return argument if place() == 'host' else os.kill(os.getpid(), 9)"
    ran = run(project(tmp_path, body, cut_off=60), "fit.py")
    assert ran.stdout == "[0, 1]\n"
    assert "runs out of memory on this computer" in ran.stderr


def test_quorum_delivers_the_files_on_which_its_hosts_agree(tmp_path):
    body = "Path('a.txt').write_text('stable')"
    workdir = project(tmp_path, body, rounds=[[0]])
    run(workdir, "fit.py", PYBOINC_QUORUM="2", PYBOINC_WORKERS="2", **NO_TRIAL)
    assert (workdir / "a.txt").read_text() == "stable"
