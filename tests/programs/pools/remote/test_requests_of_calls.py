"""Tests that a call gets the files and variables that it misses on its host."""

from __future__ import annotations

import re
import sqlite3
import zipfile
from contextlib import closing
from pathlib import Path
from textwrap import dedent, indent

import pytest
from pools.served_pools import run
from runs.masters import Workdir

from pyboinc.pools.remote.packing.outlines import MAX_FILES

pytestmark = pytest.mark.linux

SCRIPT = """
import glob, os, subprocess, sys, time
from pathlib import Path
from pyboinc import ProcessPoolExecutor

def call(argument):
{body}

if __name__ == "__main__":
    for arguments in {rounds}:
        with ProcessPoolExecutor() as pool:
            print(list(pool.map(call, arguments)))
"""


def project(path, body, files=(), rounds=([0, 1],)):
    source = SCRIPT.format(body=indent(dedent(body), "    "), rounds=rounds)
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
        subprocess.run(["sh", "solve.sh", f"out/{argument}.dat"])
    """
    files = {"solve.sh": "echo new > $1", "out/0.dat": "old", "out/1.dat": "old"}
    run(project(tmp_path, body, files), "fit.py")
    assert [path.read_text() for path in tmp_path.glob("out/*")] == ["new\n"] * 2


def test_refused_file_is_placed_by_the_advised_setting_without_a_new_job(tmp_path):
    body = "(Path.cwd().parent / 'elsewhere/a.txt').write_text('a'); Path('Makefile').touch()"
    (tmp_path / "elsewhere").mkdir()
    workdir = project(tmp_path / "job", body, rounds=[[0]])
    stderr = run(workdir, "fit.py", code=1).stderr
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
    ran = run(project(tmp_path, body, files, [[0]]), "fit.py")
    assert ran.stdout == "[('solved', 3, ['parts/a.txt'])]\n"
    assert "has missed optional.cfg on a host" in ran.stderr
    assert "include=['parts/*.txt']" in ran.stderr
    assert "unrelated" not in ran.stderr


def test_file_arrives_in_a_directory_that_the_function_spells_out(tmp_path):
    body = "Path(f'../results/fit_{argument}.txt').touch(); return argument"
    (tmp_path / "results").mkdir()
    run(project(tmp_path / "scripts", body), "fit.py")
    assert sorted(path.name for path in tmp_path.glob("results/*")) == ["fit_0.txt", "fit_1.txt"]


PUBLIC = {"PYBOINC_PUBLIC_HOSTS": "1"}


def test_public_hosts_call_stops_at_a_variable_that_was_not_sent(tmp_path):
    workdir = project(tmp_path, "return os.getenv('QT_COLOUR') or time.sleep(600)", rounds=[[0]])
    environ = {"QT_COLOUR": "red", **PUBLIC}
    assert 'send_env = ["QT_COLOUR"]' in run(workdir, "fit.py", code=2, **environ).stderr
    assert run(workdir, "fit.py", PYBOINC_SEND_ENV="QT_COLOUR", **environ).stdout == "['red']\n"


def test_public_hosts_call_stops_at_a_command_line_that_was_not_sent(tmp_path):
    workdir = project(tmp_path, "return '--fast' in sys.argv", rounds=[[0]])
    assert "reads sys.argv" in run(workdir, "fit.py", "--fast", code=1, **PUBLIC).stderr


def test_private_host_gets_a_variable_and_the_command_line_on_request(tmp_path):
    workdir = project(tmp_path, "return os.getenv('QT_COLOUR'), '--fast' in sys.argv", rounds=[[0]])
    for colour in ("red", "blue"):
        ran = run(workdir, "fit.py", "--fast", QT_COLOUR=colour)
        assert ran.stdout == f"[({colour!r}, True)]\n"


def test_initializer_gets_a_variable_on_request(tmp_path):
    workdir = project(tmp_path, "return colour", rounds=[[0]])
    source = (workdir / "fit.py").read_text().replace("Executor()", "Executor(initializer=begin)")
    begin = "def begin():\n    global colour\n    colour = os.getenv('QT_COLOUR')\n\ndef call"
    (workdir / "fit.py").write_text(source.replace("def call", begin))
    assert run(workdir, "fit.py", QT_COLOUR="red").stdout == "['red']\n"


WITH_SETUP = """
import os, sqlite3, subprocess
from pyboinc import Pool

{top}

def begin():
    global gain
    gain = {gain}

def call(number):
    return number * int(gain)

if __name__ == "__main__":
    with Pool(initializer=begin) as pool:
        print(pool.map(call, [1, 2]))
"""


@pytest.mark.parametrize(
    "gain",
    [
        "open('gain.txt').read()",
        "open('gain.txt').read() if os.path.exists('gain.txt') else 1",
        "subprocess.getoutput('f=gain; cat $f.txt')",
    ],
    ids=["read", "optional", "subprocess"],
)
def test_initializer_gets_a_file_on_request(tmp_path, gain):
    workdir = Workdir(tmp_path, {"fit.py": WITH_SETUP.format(top="", gain=gain), "gain.txt": "7"})
    assert run(workdir, "fit.py").stdout == "[7, 14]\n"
    if "subprocess" not in gain:  # these hosts get no placeholders
        assert 'include = ["gain.txt"]' in run(workdir, "fit.py", code=2, **PUBLIC).stderr


@pytest.mark.parametrize(
    ("top", "gain"),
    [
        ("db = sqlite3.connect('gain.db')", "db.execute('select * from gains').fetchone()[0]"),
        ("file = open('gain.txt')", "os.pread(file.fileno(), 1, 0)"),
    ],
    ids=["database", "file"],
)
@pytest.mark.parametrize("is_in_initializer", [False, True])
def test_import_gets_the_file_that_a_variable_has_open(tmp_path, top, gain, is_in_initializer):
    source = WITH_SETUP.format(top=top, gain=gain if is_in_initializer else 0)
    source = source if is_in_initializer else source.replace("int(gain)", f"int({gain})")
    workdir = Workdir(tmp_path, {"fit.py": source, "gain.txt": "7"})
    with closing(sqlite3.connect(tmp_path / "gain.db")) as database:
        database.executescript("create table gains as select 7")
    assert run(workdir, "fit.py").stdout == "[7, 14]\n"


@pytest.mark.parametrize("variable", ["db", "db.cursor()"])
def test_call_fails_if_the_main_block_has_changed_its_database_in_memory(tmp_path, variable):
    top = "db = sqlite3.connect(':memory:'); db.execute('create table t as select 7')"
    top += f"; db.row_factory = lambda _, row: {{row[0]: 0}}; t = {variable}"
    source = WITH_SETUP.format(top=top, gain="sum(n for n, in t.execute('select * from t'))")
    workdir = Workdir(tmp_path, {"fit.py": source})
    assert run(workdir, "fit.py").stdout == "[7, 14]\n"

    insert = "    db.execute('insert into t values (1)')\n    with Pool"
    (workdir / "fit.py").write_text(source.replace("    with Pool", insert))
    assert "the call uses t, which is not as in" in run(workdir, "fit.py", code=1).stderr


def test_settings_that_only_a_subprocess_reads_at_home_are_named(tmp_path):
    (tmp_path / "home").mkdir()
    (tmp_path / "home/.solverrc").write_text("tight")
    body = """return subprocess.getoutput("cd; name=solver; cat .${name}rc 2> /dev/null")"""
    workdir = project(tmp_path / "study", body, rounds=[[0]])
    home = {"HOME": str(tmp_path / "home")}
    stderr = run(workdir, "fit.py", **home).stderr
    (path,) = re.findall(r"has tried to read .*solverrc.* include=\['(.*)'\]", stderr)
    assert run(workdir, "fit.py", PYBOINC_INCLUDE=path, **home).stdout == "['tight']\n"


def test_call_gets_the_database_that_it_opens(tmp_path):
    body = """
        import sqlite3
        database = sqlite3.connect("rows" + ".db")
        return database.execute("select count(*) from sqlite_master").fetchone()[0]
    """
    workdir = project(tmp_path, body, rounds=[[0]])
    with closing(sqlite3.connect(tmp_path / "rows.db")) as database:
        database.execute("create table rows(number)")
    assert run(workdir, "fit.py").stdout == "[1]\n"


def test_hidden_file_comes_back_only_if_the_function_spells_out_its_name(tmp_path):
    body = "Path(f'.{argument}.done').touch(); Path(chr(46) + 'other').touch(); return argument"
    run(project(tmp_path, body), "fit.py")
    assert sorted(path.name for path in tmp_path.glob(".[!p]*")) == [".0.done", ".1.done"]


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
    run(workdir, "fit.py")
    assert [(workdir / name).read_text() for name in files] == ["new\n", "old\nnew\n"]


def test_calls_that_share_an_existing_table_are_not_sent_again(tmp_path):
    body = """
        is_new = not os.path.exists("all.csv")
        with open("all.csv", "a") as file:
            file.write("n\\n" * is_new + f"{argument}\\n")
    """
    workdir = project(tmp_path, body, {"all.csv": "n\n9\n"})
    run(workdir, "fit.py")
    assert sorted((workdir / "all.csv").read_text().split()) == ["0", "1", "9", "n"]
    assert job_count(workdir) == 2


def test_edited_file_that_a_solver_updates_in_place_is_computed_again(tmp_path):
    body = "return subprocess.run(['sort', '-o', argument, argument])"
    workdir = project(tmp_path, body, rounds=[["a.log"]])
    for lines in ("21", "43"):
        (workdir / "a.log").write_text("\n".join(lines))
        assert "returncode=0" in run(workdir, "fit.py").stdout
        assert (workdir / "a.log").read_text().split() == sorted(lines)


def test_solver_gets_its_own_output_if_the_user_has_edited_it(tmp_path):
    body = "return subprocess.getoutput('f=state; cat $f.txt; echo done > $f.txt')"
    workdir = project(tmp_path, body, rounds=[[0]])
    for state in ("first", "second"):
        (workdir / "state.txt").write_text(state)
        assert run(workdir, "fit.py").stdout == f"[{state!r}]\n"


def stored_for_hosts(workdir):
    """Return all that the run has stored, with the members of its archives unpacked."""
    contents = []
    for path in filter(Path.is_file, (workdir / ".pyboinc").rglob("*")):
        contents.append(path.read_bytes())
        if zipfile.is_zipfile(path):
            with zipfile.ZipFile(path) as archive:
                contents += map(archive.read, archive.namelist())
    return b"".join(contents)


def test_file_is_sent_only_when_a_call_asks_for_it(tmp_path):
    body = "return subprocess.getoutput(f'f=data/{argument}; cat $f.txt')"
    files = {f"data/{number}.txt": f"asked for {number}" for number in range(3)}
    files |= dict.fromkeys(["grades.csv", "data/7.txt", "data/1.bak"], "Q4711 has failed")
    workdir = project(tmp_path, body, files, [[0, 1, 2]])
    ran = run(workdir, "fit.py")
    assert ran.stdout == "['asked for 0', 'asked for 1', 'asked for 2']\n"
    stored = stored_for_hosts(workdir)
    assert (b"asked for 1" in stored, b"Q4711 has failed" in stored) == (True, False)


def test_command_gets_the_matches_of_its_glob_and_the_run_names_what_else_it_lacks(tmp_path):
    body = "return subprocess.getoutput('cat parts/*; ls data $QT_COLOUR')"
    workdir = project(tmp_path, body, {"parts/a.txt": "a", "data/b.txt": ""}, [[0]])
    ran = run(workdir, "fit.py", QT_COLOUR="red")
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
    ran = run(workdir, "fit.py")
    assert (ran.stdout, (workdir / "found.txt").read_text()) == ("['first']\n", "ACG")
    assert "may be wrong" not in ran.stderr

    (workdir / "db/reads.index").write_text("ACGT")
    run(workdir, "fit.py")
    assert (workdir / "found.txt").read_text() == "ACGT"


def test_files_outdate_a_result_that_has_only_tested_or_listed_them(tmp_path):
    body = """
        os.system("true")
        return os.path.exists("flag.txt"), len(glob.glob("parts/*"))
    """
    workdir = project(tmp_path, body, dict.fromkeys(["flag.txt", "parts/a"], "1"), [[0]])
    ran = run(workdir, "fit.py")
    assert ran.stdout == "[(True, 1)]\n"
    (workdir / "parts/a").unlink()
    assert run(workdir, "fit.py").stdout == "[(True, 0)]\n"


def test_call_gets_the_file_that_its_c_code_reads(tmp_path):
    body = """
        libc = __import__("ctypes").CDLL(None)
        return libc.open(b"other/table" if argument == 1 else b"table", 0) > 0
    """
    workdir = project(tmp_path, body, {"table": "1", "other/table": ""}, [[0, 1, 2]])
    assert run(workdir, "fit.py").stdout == "[True, True, True]\n"


def test_call_gets_all_matches_of_its_glob_at_once_and_may_extend_an_old_log(tmp_path):
    body = """
        numbers = [int(Path(name).read_text()) for name in glob.glob("runs/*/x.txt")]
        os.system("sh -c 'echo done >> solver.log'")
        return sum(numbers)
    """
    files = {f"runs/{number}/x.txt": f"{number}" for number in range(4)}
    workdir = project(tmp_path, body, {**files, "solver.log": "old"}, [[0]])
    assert run(workdir, "fit.py").stdout == "[6]\n"
    assert job_count(workdir) == 2


def test_program_neither_sees_nor_gets_files_that_must_not_leave(tmp_path):
    body = "return subprocess.getoutput('p=data/db; cat $p.ini 2> /dev/null; find .')"
    files = dict.fromkeys(["data/.hidden", "data/id_rsa", ".private/a.txt", "data/b.txt"], "")
    files["data/db.ini"] = "url = postgres://ann:Xk29vLq81zPw@db.example.org/survey"
    ran = run(project(tmp_path, body, files, [[0]]), "fit.py")
    assert "b.txt" in ran.stdout
    assert not re.search("hidden|id_rsa|private|db.ini|Xk29", ran.stdout)
    assert "has tried to read data/db.ini, which no host gets on request" in ran.stderr


def test_program_of_a_later_round_reads_the_file_of_an_earlier_one(tmp_path):
    body = """
        return subprocess.getoutput(f"n={argument}; echo $(cat $((n - 1)).txt) $n | tee $n.txt")
    """
    workdir = project(tmp_path, body, {"0.txt": "0"}, [[1], [2]])
    assert run(workdir, "fit.py").stdout == "['0 1']\n['0 1 2']\n"


def test_call_replaces_an_earlier_rounds_file_that_it_has_removed(tmp_path):
    body = """
        Path("steps.txt").unlink(missing_ok=True)
        with open("steps.txt", "a" if os.path.isfile("steps.txt") else "w") as file:
            file.write(str(argument))
    """
    workdir = project(tmp_path, body, rounds=[[1], [2]])
    run(workdir, "fit.py")
    assert (workdir / "steps.txt").read_text() == "2"


def test_run_warns_if_the_home_directory_leaves_a_program_without_an_outline(tmp_path):
    body = "return subprocess.getoutput('grep -r iron data')"
    workdir = project(tmp_path, body, {"data/a.txt": "iron"}, [[0]])
    stderr = run(workdir, "fit.py", HOME=str(tmp_path)).stderr
    assert "whose reads its host cannot observe" in stderr
    assert "include=['data']" in stderr


def test_run_says_where_the_outline_of_a_large_directory_ends(tmp_path):
    files = {f"data/{number:04}.txt": "x" for number in range(MAX_FILES + 1)}
    workdir = project(tmp_path, "return subprocess.getoutput('true')", files, [[0]])
    stderr = run(workdir, "fit.py").stderr
    assert re.search(r"knows only the 2,000 files up to data/199\d.txt", stderr)


@pytest.mark.parametrize("secret", ["token.json", ".private"])
def test_public_host_gets_an_unread_argument_unless_it_may_be_secret(tmp_path, secret):
    files = dict.fromkeys(["a.csv", secret], "")
    body = "return os.system(f'test -e {argument}') == 0"
    workdir = project(tmp_path, body, files, [["a.csv"], [secret]])
    ran = run(workdir, "fit.py", code=2, PYBOINC_PUBLIC_HOSTS="1")
    assert ran.stdout == "[True]\n"
    assert f'include = ["{secret}"]' in ran.stderr


def test_quorum_delivers_the_files_on_which_its_hosts_agree(tmp_path):
    body = "Path('a.txt').write_text('stable')"
    workdir = project(tmp_path, body, rounds=[[0]])
    run(workdir, "fit.py", PYBOINC_QUORUM="2", PYBOINC_WORKERS="2")
    assert (workdir / "a.txt").read_text() == "stable"
