"""Tests which data files are sent with a slave: those that its source refers to, and no others.

Most tests write a slave from a short snippet of source, and pack it.  The snippets are only
analysed and never run, so they may use names that are not defined.  Packing returns a *bundle*: the
archive, with its ``members``, the ``data_files`` among them, and ``notes`` to show to the user.
"""

from __future__ import annotations

import os
import subprocess
import sys
import unicodedata
from pathlib import Path

import pytest

from pyboinc.errors import ConfigurationError
from pyboinc.shipping.analysis import send_policy
from pyboinc.shipping.analysis.path_patterns import may_refer_to
from pyboinc.shipping.analysis.program_files import find_program_files
from pyboinc.shipping.archive.packing import PackedArchive, pack

SLAVE_IMPORTS = "import os, subprocess, sys\nimport numpy as np\nfrom pathlib import Path\n"
SLAVE_ENDING = "\npyboinc_return_output(1)\n"


@pytest.fixture
def job_directory(tmp_path: Path) -> Path:
    """A job directory with several data files, each of which contains its own name."""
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


def pack_slave(
    job_directory: Path, text: str, slave: str = "app_slave.py", include: tuple[str, ...] = ()
) -> PackedArchive:
    """Write a slave whose body is the source *text*, and return its bundle."""
    (job_directory / slave).write_text(SLAVE_IMPORTS + text + SLAVE_ENDING)
    return pack(job_directory, slave, include)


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
def test_files_named_by_slave_are_sent(job_directory: Path, text: str, names: str) -> None:
    bundle = pack_slave(job_directory, text)

    assert bundle.data_files == tuple(names.split())
    assert bundle.members == tuple(sorted(["app_slave.py", *names.split()]))


def test_all_files_named_in_loop_are_sent(job_directory: Path) -> None:
    """With this many names the analysis uses ``tables/*.npy``, which adds a.npy and b.npy."""
    names = [f"station_{number}" for number in range(100)]
    for name in names:
        (job_directory / f"tables/{name}.npy").touch()
    loop = f"for name in {names}: "

    assert (
        len(pack_slave(job_directory, f"{loop}np.load(f'tables/{{name}}.npy')").data_files) == 102
    )
    assert (
        len(pack_slave(job_directory, f"{loop}np.load('tables/' + name + '.npy')").data_files)
        == 102
    )


def test_only_distinct_names_count_against_limit(job_directory: Path) -> None:
    """The analysis tracks at most 64 values of a variable, and here there are only two."""
    text = "name = 'a'\n" * 70 + "name = 'b'\nnp.load(f'tables/{name}.npy')"

    assert pack_slave(job_directory, text).data_files == ("tables/a.npy", "tables/b.npy")


@pytest.mark.parametrize("pattern", [".config", "./.config", "../.config", "~/.config"])
def test_a_path_may_refer_to_a_hidden_file(pattern: str) -> None:
    """The leading dot of the name must not be stripped along with ``./`` or ``../``."""
    assert may_refer_to(pattern, ".config")
    assert not may_refer_to(pattern, "config")


def test_file_names_with_spaces_are_sent(job_directory: Path) -> None:
    (job_directory / "power data.txt").touch()
    command = """subprocess.run('./solve "power data.txt"', shell=True)"""

    assert pack_slave(job_directory, command).data_files == ("power data.txt", "solve")
    assert pack_slave(job_directory, "open('power data.txt')").data_files == ("power data.txt",)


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
def test_files_slave_does_not_read_are_not_sent(job_directory: Path, text: str) -> None:
    bundle = pack_slave(job_directory, text)

    assert bundle.data_files == ()
    assert not any("is sent with" in note for note in bundle.notes)


def test_data_is_found_relative_to_slave_or_job_directory(job_directory: Path) -> None:
    text = "open('near.txt'), open('slaves/near.txt'), open('power.txt')"

    assert pack_slave(job_directory, text, "slaves/app_slave.py").data_files == (
        "power.txt",
        "slaves/near.txt",
    )


def test_data_named_by_imported_module_is_sent(job_directory: Path) -> None:
    (job_directory / "slaves/physics.py").write_text(
        "from pathlib import Path\nHERE = Path(__file__).parent\n"
    )
    (job_directory / "helper.py").write_text("open('power.txt')\nfrom slaves.physics import HERE\n")

    assert pack_slave(job_directory, "import helper").data_files == ("power.txt",)


def test_subprocess_program_is_sent_with_its_modules(job_directory: Path) -> None:
    (job_directory / "tools").mkdir()
    (job_directory / "tools/solver.py").write_text("import physics\nopen('power.txt')\n")
    (job_directory / "tools/physics.py").write_text("import solver\n")

    bundle = pack_slave(job_directory, "subprocess.run([sys.executable, 'tools/solver.py'])")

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
def test_files_named_by_shell_script_are_sent(job_directory: Path, text: str, names: str) -> None:
    (job_directory / "slaves/run").write_text(f"#!/bin/bash\n{text}\n")

    expected = tuple(sorted(["slaves/run", *names.split()]))

    assert pack_slave(job_directory, "os.system('slaves/run 5')").data_files == expected
    assert (
        pack_slave(job_directory, "os.system(command)", include=("slaves/run",)).data_files
        == expected
    )


def test_user_data_in_new_and_old_directories_is_sent(job_directory: Path) -> None:
    """PyBOINC uses these directory names too, but only the outcomes in them are its own."""
    for name in ("new/table.csv", "old/table.csv", "old/1_0.out"):
        (job_directory / name).parent.mkdir(exist_ok=True)
        (job_directory / name).write_text("")

    bundle = pack_slave(
        job_directory, "open('new/table.csv')\nopen('old/1_0.out')", include=("old/*",)
    )

    assert bundle.data_files == ("new/table.csv", "old/table.csv")


def test_a_very_large_file_is_sent_only_when_it_is_included(
    job_directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(send_policy, "MAX_AUTOMATIC_BYTES", 5)

    bundle = pack_slave(job_directory, "open('power.txt')")

    assert bundle.data_files == ()
    assert "app_slave.py names power.txt, which is not sent: it has 9 bytes" in bundle.notes[0]
    assert 'include = ["power.txt"]' in bundle.notes[0]
    assert pack_slave(job_directory, "open('power.txt')", include=("power.txt",)).data_files == (
        "power.txt",
    )


@pytest.mark.parametrize("include", [(), ("tables",)])
def test_oversized_data_is_not_read(
    job_directory: Path, monkeypatch: pytest.MonkeyPatch, include: tuple[str, ...]
) -> None:
    """The file is sparse and has 4 TB, so an attempt to read it would run out of memory."""
    monkeypatch.setattr(send_policy, "MAX_AUTOMATIC_BYTES", 1 << 50)
    os.truncate(job_directory / "tables/a.npy", 1 << 42)
    text = "" if include else "np.load(f'tables/{name}.npy')"
    with pytest.raises(ConfigurationError, match=r"tables/a\.npy has 4,398,.* parts$"):
        pack_slave(job_directory, text, include=include)


def test_note_lists_only_some_of_many_unsent_files(
    job_directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(send_policy, "MAX_AUTOMATIC_BYTES", 5)
    for number in range(20):
        (job_directory / f"tables/{number}.txt").write_text("too much")
    *first, last = pack_slave(job_directory, "open(f'tables/{number}.txt')").notes
    assert len(first) == 5
    assert last == "app_slave.py names 15 more unsent files"


def test_sent_files_are_reported_in_one_line(job_directory: Path) -> None:
    (note,) = pack_slave(job_directory, "os.walk('tables'), open('power.txt')").notes

    assert note.endswith("with power.txt, tables/a.npy, tables/b.npy and 1 more (50 bytes)")


def test_internal_link_is_sent_and_external_link_is_reported(
    job_directory: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    outside = tmp_path_factory.mktemp("outside") / "secret.txt"
    outside.touch()
    (job_directory / "in.txt").symlink_to("power.txt")
    (job_directory / "out.txt").symlink_to(outside)
    (job_directory / "gone.txt").symlink_to("nothing")

    bundle = pack_slave(job_directory, "open('in.txt'), open('out.txt'), open('gone.txt')")

    assert bundle.data_files == ("in.txt",)
    assert "out.txt is a link that leads out of the job directory" in bundle.notes[0]
    assert bundle.notes[0].endswith("; put a copy there")


@pytest.mark.parametrize("on_disk", ["NFC", "NFD"])
@pytest.mark.parametrize("in_source", ["NFC", "NFD"])
def test_accented_name_matches_in_either_unicode_form(
    job_directory: Path, on_disk: str, in_source: str
) -> None:
    """macOS may store an accent as a separate character (NFD), whereas editors write NFC."""
    name = unicodedata.normalize(in_source, "tables/Köln.csv")  # type: ignore[arg-type]
    name_on_disk = unicodedata.normalize(on_disk, "tables/Köln.csv")  # type: ignore[arg-type]
    (job_directory / name_on_disk).touch()

    assert pack_slave(job_directory, f"open({name!r})").data_files == (name,)
    assert pack_slave(job_directory, f"open({name!r})", include=("tables/K*",)).data_files == (
        name,
    )
    assert pack_slave(job_directory, "", include=(name,)).data_files == (name_on_disk,)


@pytest.mark.linux  # APFS refuses names that are not UTF-8
def test_non_utf8_file_name_is_reported(job_directory: Path) -> None:
    (job_directory / os.fsdecode(b"tables/K\xf6ln.csv")).touch()

    with pytest.raises(ConfigurationError, match=r"tables/K\\xf6ln\.csv cannot .* 'tables/Köln"):
        pack_slave(job_directory, "", include=("tables/*.csv",))
    assert "not in UTF-8" in pack_slave(job_directory, "os.listdir('tables')").notes[0]


def test_data_read_only_by_master_is_not_sent(job_directory: Path) -> None:
    pack_slave(job_directory, "open('power.txt')")
    (job_directory / "app_master.py").write_text("open('other.txt')\npyboinc_master()\n")
    (job_directory / "run.py").write_text("open('results.csv')\nimport app_master\n")

    assert list(find_program_files(job_directory, "app_slave.py").files.contents) == [
        "app_slave.py",
        "power.txt",
    ]
    for program in "app_master.py", "run.py":
        assert "other.txt" not in (
            files := find_program_files(job_directory, program).files.contents
        )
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
def test_file_written_by_master_is_sent_only_if_written_before_the_jobs(
    job_directory: Path, master: str, sent: bool
) -> None:
    (job_directory / "app_master.py").write_text(master)

    bundle = pack_slave(job_directory, "subprocess.run(['tool', 'results.csv'])")

    assert bundle.data_files == (("results.csv",) if sent else ())


@pytest.mark.parametrize(
    ("text", "sent"),
    [("glob.glob('*.csv')", "table_1.csv table_2.csv"), ("open('results.csv')", "results.csv")],
)
def test_file_written_by_master_module_is_sent_only_if_named(
    job_directory: Path, text: str, sent: str
) -> None:
    """A file that the master's module writes may be an input for slaves, or a final report.

    It is sent if the slave gives its exact name, but not if it only matches a pattern.
    """
    (job_directory / "app_master.py").write_text("import report\npyboinc_master()\nreport.save()")
    (job_directory / "report.py").write_text("def save(): open('results.csv', 'w')")

    assert pack_slave(job_directory, text).data_files == tuple(sent.split())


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
    job_directory: Path, master: str, sent: bool
) -> None:
    """The file is not sent if its path is only ever written to, however it is passed around."""
    setting = (
        "SETTINGS = {'report': 'results.csv'}" if "SETTINGS" in master else "OUT = 'results.csv'"
    )
    (job_directory / "shared.py").write_text(setting)
    (job_directory / "app_master.py").write_text(f"import shared\npyboinc_master()\n{master}")

    assert pack_slave(job_directory, "import shared").data_files == (
        ("results.csv",) if sent else ()
    )


def test_redirected_master_stdout_is_not_sent(job_directory: Path) -> None:
    """With ``python app_master.py > results.csv``, the slave's ``*.csv`` matches the output."""
    pack_slave(job_directory, "glob.glob('*.csv')")
    text = (
        "from pyboinc.shipping.archive.packing import pack\n"
        "print(*pack('.', 'app_slave.py').data_files)"
    )

    with (job_directory / "results.csv").open("w") as results:
        subprocess.run([sys.executable, "-c", text], cwd=job_directory, stdout=results, check=True)

    assert (job_directory / "results.csv").read_text() == "table_1.csv table_2.csv\n"


def test_importing_master_does_not_send_its_data(job_directory: Path) -> None:
    (job_directory / "app_master.py").write_text("import matplotlib, patients\npyboinc_master()\n")
    (job_directory / "patients.py").write_text("open('other.txt')\n")

    bundle = pack_slave(job_directory, "from app_master import power\nopen('power.txt')")

    assert bundle.members == ("app_master.py", "app_slave.py", "patients.py", "power.txt")


@pytest.mark.parametrize("pattern", ["tables/*.npy", "tables/*/*.npy", "tables/**/*.npy"])
def test_unreadable_match_of_a_pattern_is_skipped(job_directory: Path, pattern: str) -> None:
    text = f"glob.glob({pattern!r}, recursive=True)"
    readable = pack_slave(job_directory, text).data_files
    inaccessible = job_directory / ".closed"
    inaccessible.mkdir(mode=0)
    (job_directory / "tables/link.npy").symlink_to(inaccessible / "inside")
    try:
        assert pack_slave(job_directory, text).data_files == readable
    finally:
        inaccessible.chmod(0o700)
