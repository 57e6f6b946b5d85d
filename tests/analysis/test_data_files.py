"""Data files that a slave names in its text are sent with it, and nothing else is."""

from __future__ import annotations

import os
import subprocess
import sys
import unicodedata
from pathlib import Path

import pytest

from pyboinc.analysis import send_policy
from pyboinc.analysis.path_patterns import may_refer_to
from pyboinc.analysis.program_files import find_program_files
from pyboinc.archive.bundle import Bundle, pack
from pyboinc.errors import ConfigurationError

SLAVE = "import os, subprocess, sys\nimport numpy as np\nfrom pathlib import Path\n"
RETURNS = "\npyboinc_return_output(1)\n"


@pytest.fixture
def job(tmp_path: Path) -> Path:
    """A job directory with data, and with what must stay local."""
    for name in [
        "power.txt",
        "other.txt",
        "tables/a.npy",
        "tables/b.npy",
        "tables/deep/c.npy",
        "table_1.csv",
        "table_2.csv",
        "results.csv",
        "solve",
        "slaves/near.txt",
    ]:
        path = tmp_path / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(name)
    return tmp_path


def packed(
    job: Path, text: str, slave: str = "app_slave.py", include: tuple[str, ...] = ()
) -> Bundle:
    """Pack a slave with this *text*."""
    (job / slave).write_text(SLAVE + text + RETURNS)
    return pack(job, slave, include)


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("open('power.txt')", "power.txt"),
        ("open('./power.txt', 'rb')", "power.txt"),
        ("with open(file='power.txt') as f: pass", "power.txt"),
        ("glob.glob('tables/deep/**', recursive=True)", "tables/deep/c.npy"),
        ("shutil.copy('power.txt', dst='other.txt')", "power.txt"),
        ("def f(n): os.makedirs(f'tables/{n}'), np.load('tables/a.npy')", "tables/a.npy"),
        ("FILES = {'power': 'power.txt'}", "power.txt"),
        ("np.load('tables/a.npy')", "tables/a.npy"),
        ("np.load(Path('tables') / 'a.npy')", "tables/a.npy"),
        ("np.load(os.path.join('tables', 'a.npy'))", "tables/a.npy"),
        ("np.load(Path(__file__).parent / 'tables' / 'a.npy')", "tables/a.npy"),
        ("np.load(Path(__file__).with_name('power.txt'))", "power.txt"),
        ("np.load(os.path.dirname(os.path.abspath(__file__)) + '/tables/a.npy')", "tables/a.npy"),
        ("HERE = Path(__file__).resolve().parent\nnp.load(HERE / 'power.txt')", "power.txt"),
        ("T = 'tables'\ndef f():\n    np.load(f'{T}/a.npy')", "tables/a.npy"),
        ("np.load(Path('tables', 'a').with_suffix('.npy'))", "tables/a.npy"),
        ("for n in 'a', 'b': np.load(f'tables/{n}.npy')", "tables/a.npy tables/b.npy"),
        ("def f(n): np.load(f'tables/{n}.npy')", "tables/a.npy tables/b.npy"),
        ("def f(n): np.load('tables/%s.npy' % n)", "tables/a.npy tables/b.npy"),
        ("def f(n): np.load('tables/{}.npy'.format(n))", "tables/a.npy tables/b.npy"),
        ("def f(n): np.load('tables/' + n + '.npy')", "tables/a.npy tables/b.npy"),
        ("def f(n): np.load('table_%d.csv' % n)", "table_1.csv table_2.csv"),
        ("def f(where): np.load(os.path.join(where, 'power.txt'))", "power.txt"),
        ("import glob\nglob.glob('tables/*.npy')", "tables/a.npy tables/b.npy"),
        ("list(Path('tables').glob('?.npy'))", "tables/a.npy tables/b.npy"),
        ("Path('.').rglob('*.npy')", "tables/a.npy tables/b.npy tables/deep/c.npy"),
        ("os.listdir('tables')", "tables/a.npy tables/b.npy"),
        ("list(Path('tables').iterdir())", "tables/a.npy tables/b.npy"),
        ("os.walk('tables')", "tables/a.npy tables/b.npy tables/deep/c.npy"),
        ("subprocess.run(['./solve', '--in=power.txt'])", "power.txt solve"),
        ("os.system('./solve < power.txt')", "power.txt solve"),
        ("x = 'power.txt' if sys.argv[1:] else 'other.txt'", "other.txt power.txt"),
        ("from importlib.resources import files\n(files('tables') / 'a.npy')", "tables/a.npy"),
        ("import tables\nresources.files(tables) / 'a.npy'", "tables/a.npy"),
        ("from importlib.resources import path\npath('tables', 'a.npy')", "tables/a.npy"),
        ("import pkg_resources as p\np.resource_string('tables', 'a.npy')", "tables/a.npy"),
        ("T = os.environ.get('TABLES', 'tables')\nnp.load(f'{T}/a.npy')", "tables/a.npy"),
        ("def f(folder='tables'): np.load(f'{folder}/a.npy')", "tables/a.npy"),
        ("def f(*, n='b', **more): np.load(f'tables/{n}.npy')", "tables/a.npy tables/b.npy"),
    ],
)
def test_files_named_by_slave_are_sent(job: Path, text: str, names: str) -> None:
    """However the name is put together, as far as that can be told from the text."""
    bundle = packed(job, text)

    assert bundle.data_files == tuple(names.split())
    assert bundle.members == tuple(sorted(["app_slave.py", *names.split()]))


def test_all_files_named_in_loop_are_sent(job: Path) -> None:
    """A loop over a hundred names: none of the files is left out."""
    names = [f"station_{number}" for number in range(100)]
    for name in names:
        (job / f"tables/{name}.npy").touch()
    loop = f"for name in {names}: "

    assert len(packed(job, f"{loop}np.load(f'tables/{{name}}.npy')").data_files) == 102
    assert len(packed(job, f"{loop}np.load('tables/' + name + '.npy')").data_files) == 102


def test_only_distinct_names_count_against_limit(job: Path) -> None:
    """Only distinct values count against the limit."""
    text = "name = 'a'\n" * 70 + "name = 'b'\nnp.load(f'tables/{name}.npy')"

    assert packed(job, text).data_files == ("tables/a.npy", "tables/b.npy")


@pytest.mark.parametrize("pattern", [".config", "./.config", "../.config", "~/.config"])
def test_a_path_may_refer_to_a_hidden_file(pattern: str) -> None:
    """A slave that looked for it in vain may have done something else without it."""
    assert may_refer_to(pattern, ".config")
    assert not may_refer_to(pattern, "config")


def test_file_names_with_spaces_are_sent(job: Path) -> None:
    """Also in a command line, where they stand between quotes."""
    (job / "power data.txt").touch()
    command = """subprocess.run('./solve "power data.txt"', shell=True)"""

    assert packed(job, command).data_files == ("power data.txt", "solve")
    assert packed(job, "open('power data.txt')").data_files == ("power data.txt",)


@pytest.mark.parametrize(
    "text",
    [
        "'''power.txt'''",
        "# power.txt",
        "print('reads power.txt')",
        "open('results.csv', 'w')",
        "open('results.csv', mode='a')",
        "Path('results.csv').write_text('x')",
        "Path('results.csv').open('w')",
        "np.savetxt('results.csv', [])",
        "np.savetxt(fname='results.csv', X=[])",
        "open(mode='w', file='results.csv')",
        "open('results.csv', 'w')\nopen('results.csv')",
        "np.savetxt(place_of('results.csv'), [])",
        "def f(name): open(name)",
        "def f(name): open(f'{name}.csv')",
        "def f(a, b): print(f'{a}/{b}', f'{a}{b}', '%s' % a, a + b)",
        "x = '.', '', '/', '..', '*', 'tables', 'a' * 1000, '\\0', b'power.txt'",
        "subprocess.run('echo 1 > results.csv', shell=True)",
        "subprocess.run(['tool', '-o', 'results.csv'])",
        "os.system('tool --output=results.csv')",
        "import shutil\nshutil.copy('/etc/hostname', 'results.csv')",
        "os.rename('made', 'results.csv')",
        "os.remove(path='results.csv')",
        "h5py.File('results.csv', 'w')",
        "def f(name): os.mkdir(f'tables/{name}')",
        "exists(), remove()",
        "open('/etc/hostname')",
        "s = ''\ns = s + s\ns += s\nopen(s)",
    ],
)
def test_files_slave_does_not_read_are_not_sent(job: Path, text: str) -> None:
    """What it writes, what it only speaks of, and names that may be anything."""
    bundle = packed(job, text)

    assert bundle.data_files == ()
    assert not any("is sent with" in note for note in bundle.notes)


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("np.savetxt('made_%d.txt' % 5, [1])", "made_*.txt"),
        ("with open('a.csv', 'w') as f: f.write('1')", "a.csv"),
        ("np.save('a.npy', [1])\nnp.load('a.npy')", ""),
        ("open('in.txt', 'w').write('1')\nsubprocess.run(['solver'])", ""),
        ("open('run.log', 'a').write('1')", ""),
        ("open('catalog.csv', 'w')", "catalog.csv"),
        ("open('/dev/null', 'w')", ""),
        ("def f(folder): open(f'{folder}/a.txt', 'w')", ""),
        ("os.makedirs('results')", ""),
        ("def f(image, path): image.save(Path('thumbs') / path.name)", "thumbs/*"),
        ("def f(image, path): image.save('thumbs/small_' + path)", "thumbs/small_*"),
        ("def f(n): np.save(Path(__file__).parent / 'out' / f'{n}.npy', [n])", "out/*.npy"),
        ("open(os.path.join(os.getcwd(), 'a.csv'), 'w')", "a.csv"),
        ("def f(name): os.makedirs(f'runs/{name}')", ""),
        ("def f(name): Path('runs', name).mkdir(exist_ok=True)", ""),
        ("def f(name): open(f'work/{name}', 'w')\ndef g(name): os.remove(f'work/{name}')", ""),
        ("open('a.txt', 'w')\nPath('a.txt').unlink()", ""),
    ],
)
def test_slave_that_only_writes_results_to_files_gets_warning(
    job: Path, text: str, told: str
) -> None:
    """Locally the files would be there, and from a host nobody gets them."""
    notes = packed(job, text).notes

    expected = f"app_slave.py writes {told}, which stays on the computer that runs it: return what"
    assert [note.removesuffix(" you need") for note in notes] == ([expected] if told else [])


def test_data_is_found_relative_to_slave_or_job_directory(job: Path) -> None:
    """Both ways to start it locally: in its folder, and in the job directory."""
    text = "open('near.txt'), open('slaves/near.txt'), open('power.txt')"

    assert packed(job, text, "slaves/app_slave.py").data_files == ("power.txt", "slaves/near.txt")


def test_data_named_by_imported_module_is_sent(job: Path) -> None:
    """Whoever opens it, the slave needs it."""
    (job / "slaves/physics.py").write_text(
        "from pathlib import Path\nHERE = Path(__file__).parent\n"
    )
    (job / "helper.py").write_text("open('power.txt')\nfrom slaves.physics import HERE\n")

    assert packed(job, "import helper").data_files == ("power.txt",)


def test_subprocess_program_is_sent_with_its_modules(job: Path) -> None:
    """It is found beside its own modules, and may name data itself."""
    (job / "tools").mkdir()
    (job / "tools/solver.py").write_text("import physics\nopen('power.txt')\n")
    (job / "tools/physics.py").write_text("import solver\n")

    bundle = packed(job, "subprocess.run([sys.executable, 'tools/solver.py'])")

    assert bundle.data_files == ("power.txt", "tools/physics.py", "tools/solver.py")


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("./solve $1 > made.txt", "solve"),
        ("x=$(./solve --in=power.txt)  # as other.txt", "power.txt solve"),
        ("cd `dirname $0`; ./near.txt", "slaves/near.txt"),
        ('"$(dirname "$0")"/near.txt', "slaves/near.txt"),
        ('HERE="$(cd "$(dirname "$0")" && pwd)"\n"$HERE/near.txt"', "slaves/near.txt"),
        ("cat tables/$1.npy", "tables/a.npy tables/b.npy"),
        ("./solve $1 > results.csv; grep M= results.csv", "solve"),
        ("cat $1 /etc/hostname; echo power", ""),
    ],
)
def test_files_named_by_shell_script_are_sent(job: Path, text: str, names: str) -> None:
    """A slave that starts a shell script needs the programs and data of that script."""
    (job / "slaves/run").write_text(f"#!/bin/bash\n{text}\n")

    expected = tuple(sorted(["slaves/run", *names.split()]))

    assert packed(job, "os.system('slaves/run 5')").data_files == expected
    assert packed(job, "os.system(command)", include=("slaves/run",)).data_files == expected


def test_user_data_in_new_and_old_directories_is_sent(job: Path) -> None:
    """People have such folders; only the outcomes that lie there are PyBOINC's."""
    for name in ("new/table.csv", "old/table.csv", "old/1_0.out"):
        (job / name).parent.mkdir(exist_ok=True)
        (job / name).write_text("")

    bundle = packed(job, "open('new/table.csv')\nopen('old/1_0.out')", include=("old/*",))

    assert bundle.data_files == ("new/table.csv", "old/table.csv")


def test_a_very_large_file_is_sent_only_when_it_is_included(
    job: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every host would download it: the user is told, and decides."""
    monkeypatch.setattr(send_policy, "MAX_AUTOMATIC_BYTES", 5)

    bundle = packed(job, "open('power.txt')")

    assert bundle.data_files == ()
    assert "app_slave.py names power.txt, which is not sent: it has 9 bytes" in bundle.notes[0]
    assert 'include = ["power.txt"]' in bundle.notes[0]
    assert packed(job, "open('power.txt')", include=("power.txt",)).data_files == ("power.txt",)


@pytest.mark.parametrize("include", [(), ("tables",)])
def test_oversized_data_is_not_read(
    job: Path, monkeypatch: pytest.MonkeyPatch, include: tuple[str, ...]
) -> None:
    """A folder may have more data than this computer has memory."""
    monkeypatch.setattr(send_policy, "MAX_AUTOMATIC_BYTES", 1 << 50)
    os.truncate(job / "tables/a.npy", 1 << 42)
    text = "" if include else "np.load(f'tables/{name}.npy')"
    with pytest.raises(ConfigurationError, match=r"largest is tables/a\.npy with 4,398,.* input$"):
        packed(job, text, include=include)


def test_note_lists_only_some_of_many_unsent_files(
    job: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A line for each of a thousand would hide all others."""
    monkeypatch.setattr(send_policy, "MAX_AUTOMATIC_BYTES", 5)
    for number in range(20):
        (job / f"tables/{number}.txt").write_text("too much")
    *first, last = packed(job, "open(f'tables/{number}.txt')").notes
    assert len(first) == 5
    assert last == "app_slave.py names 15 more unsent files"


def test_sent_files_are_reported_in_one_line(job: Path) -> None:
    """One line, before the first job is made."""
    (note,) = packed(job, "os.walk('tables'), open('power.txt')").notes

    assert note.endswith("with power.txt, tables/a.npy, tables/b.npy and 1 more (50 bytes)")


def test_internal_link_is_sent_and_external_link_is_reported(
    job: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """A link within the job directory is a file; one that leads out of it is told."""
    outside = tmp_path_factory.mktemp("outside") / "secret.txt"
    outside.touch()
    (job / "in.txt").symlink_to("power.txt")
    (job / "out.txt").symlink_to(outside)
    (job / "gone.txt").symlink_to("nothing")

    bundle = packed(job, "open('in.txt'), open('out.txt'), open('gone.txt')")

    assert bundle.data_files == ("in.txt",)
    assert "out.txt is a link that leads out of the job directory" in bundle.notes[0]
    assert bundle.notes[0].endswith("; put a copy there")


@pytest.mark.parametrize("on_disk", ["NFC", "NFD"])
@pytest.mark.parametrize("typed", ["NFC", "NFD"])
def test_accented_name_matches_in_either_unicode_form(job: Path, on_disk: str, typed: str) -> None:
    """A Mac stores one way and keyboards type another: the slave finds the name that it has."""
    name = unicodedata.normalize(typed, "tables/Köln.csv")  # type: ignore[arg-type]
    disk = unicodedata.normalize(on_disk, "tables/Köln.csv")  # type: ignore[arg-type]
    (job / disk).touch()

    assert packed(job, f"open({name!r})").data_files == (name,)
    assert packed(job, f"open({name!r})", include=("tables/K*",)).data_files == (name,)
    assert packed(job, "", include=(name,)).data_files == (disk,)


def test_non_utf8_file_name_is_reported(job: Path) -> None:
    """It can't be sent: the message says how to rename it."""
    (job / os.fsdecode(b"tables/K\xf6ln.csv")).touch()

    with pytest.raises(ConfigurationError, match=r"tables/K\\xf6ln\.csv cannot .* 'tables/Köln"):
        packed(job, "", include=("tables/*.csv",))
    assert "not in UTF-8" in packed(job, "os.listdir('tables')").notes[0]


def test_data_read_only_by_master_is_not_sent(job: Path) -> None:
    """What a slave reads belongs to its program; what a master reads is the master's affair."""
    packed(job, "open('power.txt')")
    (job / "app_master.py").write_text("open('other.txt')\npyboinc_master()\n")
    (job / "run.py").write_text("open('results.csv')\nimport app_master\n")

    assert list(find_program_files(job, "app_slave.py").files.contents) == [
        "app_slave.py",
        "power.txt",
    ]
    for program in "app_master.py", "run.py":
        assert "other.txt" not in (files := find_program_files(job, program).files.contents)
        assert "results.csv" not in files


@pytest.mark.parametrize(
    ("master", "sent"),
    [
        ("pyboinc_master()\nopen('results.csv', 'w').write('1')", False),
        ("log = open('results.csv', 'w')\npyboinc_master()", False),
        ("def handle(o):\n    open('results.csv', 'a')\npyboinc_master()", False),
        ("logging.basicConfig(filename='results.csv')\npyboinc_master()", False),
        ("def save(to='results.csv'): open(to, 'w')\npyboinc_master()\nsave()", False),
        ("def main():\n    pyboinc_master()\n    np.savetxt('results.csv', [])\nmain()", False),
        ("if 1:\n    open('results.csv', 'w').write('1')\npyboinc_master()", True),
        ("def calls():\n    np.savetxt('results.csv', [])\n    pyboinc_call('a', 1)", True),
        ("for n in 1, 2:\n    np.savetxt('results.csv', [])\n    pyboinc_master()", True),
        ("pyboinc_master()\nnp.savetxt('results.csv', [])\npyboinc_master()", True),
    ],
)
def test_master_output_files_are_not_sent(job: Path, master: str, sent: bool) -> None:
    """It changes with each run, and the slave does not; parameters written before are sent."""
    (job / "app_master.py").write_text(master)

    bundle = packed(job, "subprocess.run(['tool', 'results.csv'])")

    assert bundle.data_files == (("results.csv",) if sent else ())


@pytest.mark.parametrize(
    ("text", "sent"),
    [("glob.glob('*.csv')", "table_1.csv table_2.csv"), ("open('results.csv')", "results.csv")],
)
def test_file_written_by_master_module_is_sent_only_if_named(
    job: Path, text: str, sent: str
) -> None:
    """It may write the slaves' parameters, which they name, or a report, which just lies there."""
    (job / "app_master.py").write_text("import report\npyboinc_master()\nreport.save()")
    (job / "report.py").write_text("def save(): open('results.csv', 'w')")

    assert packed(job, text).data_files == tuple(sent.split())


@pytest.mark.parametrize(
    ("master", "sent"),
    [
        ("open(shared.OUT, 'w')", False),
        ("print(f'see {shared.OUT}')\nPath(shared.OUT).write_text('')", False),
        ("def save(rows, to): np.savetxt(to, rows)\nsave([], shared.OUT)", False),
        ("def save(to): open(to, 'w')\nname = shared.OUT\nsave(to=name)", False),
        ("open(shared.SETTINGS['report'], 'w')\nos.path.exists(shared.OUT)", False),
        ("open(shared.SETTINGS.get('report'), 'w')", False),
        ("open(shared.OUT, 'w')\nnp.loadtxt(shared.OUT)", True),
        ("def path(): return shared.OUT\nopen(path())\nopen(shared.OUT, 'w')", True),
        ("def save(to):\n    open(to, 'w')\n    return to\nprint(save(shared.OUT))", False),
        ("open(shared.OUT, 'w')\nnames = [shared.OUT]", True),
    ],
)
def test_master_output_named_in_shared_module_is_not_sent(
    job: Path, master: str, sent: bool
) -> None:
    """A name whose value is only ever written to is no data, wherever it is passed."""
    setting = (
        "SETTINGS = {'report': 'results.csv'}" if "SETTINGS" in master else "OUT = 'results.csv'"
    )
    (job / "shared.py").write_text(setting)
    (job / "app_master.py").write_text(f"import shared\npyboinc_master()\n{master}")

    assert packed(job, "import shared").data_files == (("results.csv",) if sent else ())


def test_redirected_master_stdout_is_not_sent(job: Path) -> None:
    """``python app_master.py > results.csv`` makes no other slave of one that reads all tables."""
    packed(job, "glob.glob('*.csv')")
    text = "from pyboinc.archive.bundle import pack\nprint(*pack('.', 'app_slave.py').data_files)"

    with (job / "results.csv").open("w") as results:
        subprocess.run([sys.executable, "-c", text], cwd=job, stdout=results, check=True)

    assert (job / "results.csv").read_text() == "table_1.csv table_2.csv\n"


def test_importing_master_does_not_send_its_data(job: Path) -> None:
    """What the master reads stays local."""
    (job / "app_master.py").write_text("import matplotlib, patients\npyboinc_master()\n")
    (job / "patients.py").write_text("open('other.txt')\n")

    bundle = packed(job, "from app_master import power\nopen('power.txt')")

    assert bundle.members == ("app_master.py", "app_slave.py", "patients.py", "power.txt")


@pytest.mark.parametrize("pattern", ["tables/*.npy", "tables/*/*.npy", "tables/**/*.npy"])
def test_unreadable_match_of_a_pattern_is_skipped(job: Path, pattern: str) -> None:
    text = f"glob.glob({pattern!r}, recursive=True)"
    readable = packed(job, text).data_files
    closed = job / ".closed"
    closed.mkdir(mode=0)
    (job / "tables/link.npy").symlink_to(closed / "inside")
    try:
        assert packed(job, text).data_files == readable
    finally:
        closed.chmod(0o700)
