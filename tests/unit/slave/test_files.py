"""Tests that a slave finds its data files in its slot, and gets advice if one is missing.

A ``Computer`` wraps a worker, and runs a string of source code as a slave, with the input 7.  Its
``answer()`` returns the slave's output.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest
from job_hosts.computers import Computer, pack

from pyboinc.file_events import MAKE_DIRECTORY, FileEvent
from pyboinc.slave import files as slave_files
from pyboinc.slave.files import unpack
from pyboinc.slave.files_left import FilesAbove
from pyboinc.slave.program import SlaveProgram, place_data


def unpack_program(
    workdir: Path, files: dict[str, str], slave: str = "app_slave.py"
) -> SlaveProgram:
    """Unpack an archive of *files* in *workdir*, and return its program *slave*."""
    unpack(str(pack(workdir / "a.zip", {slave: "", **files})), str(workdir / "a"))
    return SlaveProgram(str(workdir / "a"), slave)


def place_and_read(program: SlaveProgram, directory: Path) -> dict[str, str]:
    """Place the program's data files in *directory*; return their contents by relative path."""
    directory.mkdir(exist_ok=True)
    place_data(program, str(directory))
    files = [path for path in directory.rglob("*") if path.is_file()]
    return {path.relative_to(directory).as_posix(): path.read_text() for path in files}


def test_data_is_found_by_its_relative_name(tmp_path: Path) -> None:
    files = {"power.txt": "2", "data/a.csv": "1,2", "app_types.py": "", "pkg/__init__.py": ""}
    program = unpack_program(tmp_path, files)

    assert place_and_read(program, tmp_path / "slot") == {"power.txt": "2", "data/a.csv": "1,2"}


def test_a_name_may_begin_with_two_dots(tmp_path: Path) -> None:
    assert place_and_read(unpack_program(tmp_path, {"..a": "1"}), tmp_path / "slot") == {"..a": "1"}


def test_slave_in_subdirectory_finds_sibling_and_parent_data(tmp_path: Path) -> None:
    """A file is placed by its path from the job directory, and from the slave's directory.

    If two files would get the same name, the one whose path is from the job directory wins.
    """
    files = {"slaves/a.csv": "a", "slaves/both.csv": "inner", "both.csv": "outer", "x/b.csv": "b"}
    program = unpack_program(tmp_path, files, "slaves/app_slave.py")

    assert place_and_read(program, tmp_path / "slot") == {
        "slaves/a.csv": "a",
        "a.csv": "a",
        "slaves/both.csv": "inner",
        "both.csv": "outer",
        "x/b.csv": "b",
    }


def test_module_run_as_subprocess_is_available(tmp_path: Path) -> None:
    """A module is placed in the slot if its file name appears in the source."""
    files = {"app_slave.py": "run(['python', 'solver.py'])", "solver.py": "1", "other.py": ""}

    assert place_and_read(unpack_program(tmp_path, files), tmp_path / "slot") == {"solver.py": "1"}


def test_existing_slot_files_are_kept(tmp_path: Path) -> None:
    """A slave may have changed them before it was restarted."""
    program = unpack_program(tmp_path, {"a.csv": "a", "c/d": "d", "b": "b"})
    directory = tmp_path / "files"
    directory.mkdir()
    (directory / "a.csv").write_text("changed")
    (directory / "c").write_text("a file")

    assert place_and_read(program, directory) == {"a.csv": "changed", "b": "b", "c": "a file"}


@pytest.mark.parametrize("largest_copy", [0, 100])
def test_a_program_stays_executable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, largest_copy: int
) -> None:
    """A small file is placed as a writable copy, and a large one as a link to a read-only file."""
    monkeypatch.setattr(slave_files, "_MAX_COPY_BYTES", largest_copy)
    program = unpack_program(tmp_path, {"solve": "#!/bin/sh\n"})
    (tmp_path / "a" / "solve").chmod(0o555)

    assert place_and_read(program, tmp_path / "slot") == {"solve": "#!/bin/sh\n"}
    placed_file = tmp_path / "slot" / "solve"
    assert placed_file.is_symlink() == (largest_copy == 0)
    assert placed_file.stat().st_mode & 0o777 == (0o555 if placed_file.is_symlink() else 0o755)
    place_data(program, str(tmp_path / "slot"))  # as after a restart; this must not raise


@pytest.mark.parametrize("isolation", ["fork", "spawn"])
def test_slave_opens_data_by_relative_path(tmp_path: Path, isolation: str) -> None:
    with closing(Computer(tmp_path, isolation)) as computer:
        program = "pyboinc_return_output(open('power.txt').read())"
        assert computer.answer(program, files={"power.txt": "2"}) == "2"
        assert computer.answer(program, files={"power.txt": "3"}) == "3"


@pytest.mark.parametrize(
    "program",
    [
        "open('data/power.txt')",
        "open(b'./data/power.txt')",
        "import os; open(os.path.abspath('data/power.txt'))",
        "import os; open(os.path.join(os.path.dirname(__file__), 'data/power.txt'))",
        "try: open('data/power.txt')\nexcept OSError as e: raise ValueError('no power') from e",
    ],
)
def test_unsent_file_error_says_how_to_include_it(tmp_path: Path, program: str) -> None:
    with closing(Computer(tmp_path)) as computer:
        assert computer.run(program).exit_status == 1
        expected = 'include = ["data/power.txt"] in pyboinc.toml, or --include data/power.txt)'
        assert computer.stderr().splitlines()[-1].endswith(expected)


def test_missing_optional_file_is_not_blamed(tmp_path: Path) -> None:
    """The slave handles the missing file, and then fails for another reason."""
    program = "def made(): return 1 / 0\ntry: open('cache.txt')\nexcept OSError: made()"
    with closing(Computer(tmp_path)) as computer:
        assert computer.run(program).exit_status == 1
        assert computer.stderr().endswith("ZeroDivisionError: division by zero\n")


@pytest.mark.parametrize("isolation", ["fork", "spawn"])
def test_user_files_may_share_names_with_slot_files(tmp_path: Path, isolation: str) -> None:
    """These names, and ``output_too_big``, are ones that PyBOINC or BOINC use in a slot."""
    names = ["in/a", "out/a", "checkpoint", "program/a", "stderr.txt", "init_data.xml", "files/a"]
    program = (
        "import os\n"
        f"found = [open(name).read() for name in {names}]\n"
        "open('out/b', 'w').close()\n"
        "os.mkdir('output_too_big')\n"
        "pyboinc_return_output((found, pyboinc_get_input()))"
    )
    with closing(Computer(tmp_path, isolation)) as computer:
        for _ in range(2):  # the second job reuses the slot
            answer = computer.answer(program, files={name: name for name in names})
            assert answer == (names, 7)


def test_sent_file_missing_after_chdir_gets_hint(tmp_path: Path) -> None:
    with closing(Computer(tmp_path)) as computer:
        program = "import os\nos.mkdir('x')\nos.chdir('x')\nopen('table.txt')"
        assert computer.run(program, files={"table.txt": "1"}).exit_status == 1
        assert computer.stderr().endswith("as Path(__file__).parent / 'table.txt')\n")


def test_slave_specific_errors_suggest_fix(tmp_path: Path) -> None:
    with closing(Computer(tmp_path)) as computer:
        assert computer.run("import orbits.earth").exit_status == 1
        assert computer.stderr().endswith("pyboinc build --with brings it to volunteers)\n")
        assert "if orbits is your own file" in computer.stderr()
        assert "install orbits" not in computer.stderr()  # that may be an unrelated package
        assert computer.run("import winreg").exit_status == 1
        assert "(Python has no winreg on this host (" in computer.stderr()
        # Raise the error that a user other than root would get for writing there.
        denied = "raise PermissionError(13, 'Permission denied', __file__ + '.log')"
        assert computer.run(denied).exit_status == 1
        assert computer.stderr().endswith("write into the current directory instead)\n")
        for other in ("raise EOFError('no more')", "raise PermissionError(13, 'No', '/x')"):
            assert computer.run(other).exit_status == 1
            assert not computer.stderr().endswith(")\n")  # advice would follow in parentheses


@pytest.mark.parametrize(
    ("program", "advice"),
    [
        ("open('results/1.txt', 'w')", "os.makedirs(), and name its files in the setting outputs"),
        ("import numpy\nnumpy.savetxt('results/1.txt', [1])", "create it with os.makedirs()"),
        (
            "import pathlib\npathlib.Path('results/1.txt').write_text('')",
            "create it with os.makedirs()",
        ),
        ("open('results/1.txt')", 'include = ["results/1.txt"]'),
    ],
)
def test_file_in_missing_directory_gets_hint(tmp_path: Path, program: str, advice: str) -> None:
    with closing(Computer(tmp_path)) as computer:
        assert computer.run(program).exit_status == 1
        assert advice in computer.stderr()


@pytest.mark.parametrize(
    "command", ["['ising', '5']", "'./ising 5'", "['./script']", "['./ising']"]
)
def test_failed_subprocess_gets_include_hint_only_if_useful(tmp_path: Path, command: str) -> None:
    """Only the last command fails for want of a file that could be sent.

    The first is searched on the PATH, and the second is a whole command line given as a file name.
    The script exists, but its first line names no interpreter because of its Windows line ending.
    """
    script = "import os\nopen('script', 'w').write('#!/bin/sh\\r\\n')\nos.chmod('script', 0o700)\n"
    with closing(Computer(tmp_path)) as computer:
        ended = computer.run(f"{script}import subprocess\nsubprocess.run({command})")
        assert ended.exit_status == 1
        assert ("include = " in computer.stderr()) == (command == "['./ising']")


@pytest.mark.parametrize(
    ("message", "name"),
    [
        ("power.txt not found.", "power.txt"),
        ("unable to open file: name = 'power.h5', errno = 2", "power.h5"),
        ("there is no table", "FILE"),
    ],
)
def test_file_named_only_in_message_gets_hint(tmp_path: Path, message: str, name: str) -> None:
    """numpy and h5py raise FileNotFoundError without a ``filename``."""
    with closing(Computer(tmp_path)) as computer:
        assert computer.run(f"raise FileNotFoundError({message!r})").exit_status == 1
        assert f"{message} (a slave has the files that" in computer.stderr()
        assert f'include = ["{name}"]' in computer.stderr()


@pytest.mark.parametrize(
    ("program", "name"),
    [
        ("open('../data/power.txt')", "../data/power.txt"),
        ("open('/home/ada/power.txt')", "/home/ada/power.txt"),
        (
            "import os; open(os.path.join(os.path.dirname(__file__), '..', 'power.txt'))",
            "../power.txt",
        ),
        (
            "from pathlib import Path; open(Path(__file__).resolve().parents[1] / 'a/power.txt')",
            "../a/power.txt",
        ),
    ],
)
def test_file_outside_job_directory_gets_hint(tmp_path: Path, program: str, name: str) -> None:
    with closing(Computer(tmp_path)) as computer:
        assert computer.run(program).exit_status == 1
        last_line = computer.stderr().splitlines()[-1]
        assert (
            f"({name} is outside the job directory, and a slave has only what is sent" in last_line
        )
        assert "put it, or a copy, beside the slave, and name it power.txt" in last_line
        assert last_line.endswith("which works only on your own computer)") == ("(../" in last_line)


@pytest.mark.parametrize("program", ["open('/usr/no/such/file')", "open('/proc/0')", "1 / 0"])
def test_unsendable_file_gets_no_hint(tmp_path: Path, program: str) -> None:
    with closing(Computer(tmp_path)) as computer:
        assert computer.run(program).exit_status == 1
        assert "include" not in computer.stderr()
        assert "beside" not in computer.stderr()


def test_working_directory_is_not_above_itself_if_it_is_beside_the_program(tmp_path: Path) -> None:
    (tmp_path / "files").mkdir()
    (tmp_path / "files/out.txt").touch()
    above = FilesAbove(str(tmp_path / "files"), str(tmp_path / "program"))
    above.on_file_event(FileEvent(MAKE_DIRECTORY, str(tmp_path / "files")))
    assert above.names() == []
