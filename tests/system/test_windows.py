"""Tests the Windows app version under Wine: the executable, its launcher and the slave half.

The *launcher* is the executable's C code, which starts Python.  ``client.give(name, data)`` puts a
file into the slot, ``begin()`` starts the app version, and ``ended()`` returns its exit status and
stderr.  A job's input is 7 unless stated otherwise.  The file ``boinc_finish_called`` tells a
client that the task is over, and not merely interrupted.  The exit status 194 means aborted, and
198 that the memory limit was reached.
"""

from __future__ import annotations

import importlib
import subprocess
import sys
import time
from collections.abc import Iterator
from hashlib import sha256
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
from job_hosts import wine
from job_hosts.clients import Client, until
from job_hosts.fake_client import FakeClient
from job_hosts.wine import WindowsClient, Wine
from runs.master_programs import PROGRAMS
from runs.masters import processes_of
from runs.other_processes import cpu_seconds
from servers.served_masters import Crowd, hold_emulated_hosts, make_workdir
from source import ROOT, TESTS

from pyboinc import close_to, codec
from pyboinc.shipping import app_versions as versions
from pyboinc.shipping.app_versions import version_xml
from pyboinc.shipping.archive import signing
from pyboinc.shipping.archive.packing import pack
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
from pyboinc.slave.package_cache import CACHE, wheel_name

pytestmark = wine.needs_wine

SLAVE_PRELUDE = """
from pyboinc import *
given = pyboinc_get_input()
def say(text):
    with open("../said", "a") as file:
        file.write(text + "\\n")
"""
COMPUTE = SLAVE_PRELUDE + "say('begun')\nwhile True: pass\n"


@pytest.fixture(scope="module")
def system(tmp_path_factory: pytest.TempPathFactory) -> Wine:
    return wine.wine(tmp_path_factory)


@pytest.fixture
def client(system: Wine, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[WindowsClient]:
    """A fake BOINC client.  An indirect parameter names the packages in its app version."""
    client = WindowsClient(tmp_path, system, getattr(request, "param", ""))
    yield client
    client.close()


def load_output(path: Path) -> Any:
    return codec.decode(path.read_bytes(), codec.Registry({}))


def run_on_linux(system: Wine, client: WindowsClient) -> Path:
    """Run the job of *client* on this computer, too; return its output."""
    workdir = client.slot.parent / "linux"
    workdir.mkdir()
    for name in ("slave.zip", "in"):
        (workdir / name).symlink_to(client.project / f"pyb_1_0_{name}")
    (workdir / "key").write_text(system.public_key)
    command = [sys.executable, "-m", "pyboinc.slave.volunteer", "--public-key", "key"]
    subprocess.run(command, cwd=workdir, check=True)
    return workdir / "out"


def logged_lines(client: Client) -> list[str]:
    """Return the lines that the slave has logged with ``say``."""
    path = client.slot / "said"
    return path.read_text().splitlines() if path.exists() else []


def is_idle(client: Client) -> bool:
    """Return whether the slot's processes use almost no CPU while this process spins briefly.

    Checking process states would not work, because one process polls for the client's messages.
    """
    processes = list(processes_of(str(client.slot)))
    used = sum(map(cpu_seconds, processes))
    began = time.process_time()
    while time.process_time() < began + 0.1:
        pass
    return sum(map(cpu_seconds, processes)) < used + 0.05


def test_wheels_are_unpacked_once_beside_the_slots(system: Wine, client: WindowsClient) -> None:
    """Hosts trust their cache of unpacked wheels, so a server must not be able to write there.

    Its name contains "..", which a client refuses in the name of a download.  But Windows also
    gives it a short name without "..", so the cache can't be in the directory of the downloads.
    """
    wheel = uncompressed_zip({"waves/__init__.py": b"height = 7\n"})
    digest = sha256(wheel).hexdigest()
    out = client.give_job("")
    program = f"{SLAVE_PRELUDE}import waves\npyboinc_return_output(waves.height)\n"
    zipped = uncompressed_zip({"app_slave.py": program.encode()})
    client.give("slave.zip", signing.sign_archive(zipped, "app_slave.py", system.key, [digest]))
    for content in wheel, b"not read again":
        client.give(wheel_name(digest), content, wheel_name(digest))
        assert client.ended(client.begin()) == (0, "")
        assert load_output(out) == 7
        out.unlink()
    assert (client.slot.parent / CACHE / f"wheel-{digest[:32]}" / "waves").is_dir()


STARTS_PYTHON = """
import os, subprocess, tempfile
os.mkdir("tools")
with open("tools/main.py", "w") as file:
    file.write("import beside")
with open("tools/beside.py", "w") as file:
    file.write("import os, sys, tempfile\\n")
    file.write("for path in sys.prefix, tempfile.gettempdir(): print(os.path.relpath(path, '..'))")
shown = subprocess.check_output("python tools/main.py", shell=True, text=True)
assert subprocess.check_output(["python3", "tools/main.py"], text=True) == shown
assert subprocess.run(["python", "-I", "tools/main.py"], capture_output=True).returncode == 1
assert os.environ["TEMP"] == os.environ["TMP"] == tempfile.gettempdir()
os.rename("tools", os.environ["TEMP"] + "/tools")
pyboinc_return_output(shown.split())
"""


def test_job_has_its_python_and_a_temporary_directory(client: WindowsClient) -> None:
    out = client.give_job(SLAVE_PRELUDE + STARTS_PYTHON)
    assert client.ended(client.begin()) == (0, "")
    (temporary,) = client.slot.glob("pyboinc-*")
    assert load_output(out) == ["_runtime", temporary.name]


def test_an_example_gives_the_same_bytes_as_on_linux(
    system: Wine, client: WindowsClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Command-line arguments and unsigned DLLs from the server must be ignored."""
    for name in ("python3.dll", wine.LIBRARY, "vcruntime140.dll", "libffi-8.dll"):
        (client.project / name).write_bytes(b"not signed")
    example = ROOT / "examples/sum_of_squares"
    monkeypatch.syspath_prepend(example)
    app_types = importlib.import_module("app_types")
    archive = pack(example, "app_slave.py").data
    known = codec.Registry.from_modules([app_types])
    client.give("slave.zip", signing.sign_archive(archive, "app_slave.py", system.key))
    client.give("in", codec.encode(app_types.Input(7), "input", known))
    out = client.give("out", None)
    assert client.ended(client.begin("-c", "raise SystemExit(9)")) == (0, "")
    assert codec.decode(out.read_bytes(), known).square == 49
    assert out.read_bytes() == run_on_linux(system, client).read_bytes()
    assert (client.slot / "boinc_finish_called").read_text() == "0\n"
    reported = client.status()
    assert reported is not None
    assert reported["current_cpu_time"] > 0


@pytest.mark.parametrize("client", ["numpy"], indirect=True)
def test_numpy_results_match_linux(system: Wine, client: WindowsClient) -> None:
    out = client.give_job(
        SLAVE_PRELUDE + "import numpy as np\n"
        "random = np.random.default_rng(given)\n"
        "matrix, vector = random.random((50, 50)), random.random(50)\n"
        "pyboinc_return_output([np.linalg.solve(matrix, vector), np.sin(matrix).sum(),\n"
        "    np.fft.fft(vector), np.arange(3), np.exp(vector)])\n"
    )
    assert client.ended(client.begin()) == (0, "")
    actual = load_output(out)
    expected = load_output(run_on_linux(system, client))
    assert [array.dtype for array in actual] == [array.dtype for array in expected]
    assert close_to(1e-9)(actual, expected)


def test_task_suspends_quits_and_resumes(client: WindowsClient) -> None:
    out = client.give_job(
        SLAVE_PRELUDE + "import subprocess, sys\n"
        "state = pyboinc_load_checkpoint()\n"
        "if state is None:\n"
        "    pyboinc_save_checkpoint(given + 1)\n"
        "    helper = subprocess.Popen([sys.executable, '-c', 'while True: pass'])\n"
        "    say('begun')\n"
        "    while True: pass\n"
        "pyboinc_return_output(state)\n"
    )
    task = client.begin()
    until(lambda: logged_lines(client) == ["begun"])
    client.send("<suspend/>")
    until(lambda: is_idle(client))
    assert is_idle(client)
    client.send("<resume/>")
    until(lambda: not is_idle(client))
    client.send("<quit/>")
    assert client.ended(task) == (0, "")
    assert not (client.slot / "boinc_finish_called").exists()
    assert client.ended(client.begin()) == (0, "")
    assert load_output(out) == 8
    until(lambda: not list(processes_of(str(client.slot))))


def test_slave_exception_shows_traceback(client: WindowsClient) -> None:
    """Bytes are appended to the executable to imitate a project's code-signing certificate."""
    program = client.main.read_bytes()
    client.main.unlink()
    client.main.write_bytes(program + b"a certificate" * 1000)
    client.give_job(SLAVE_PRELUDE + "raise ValueError('Größe')\n")
    text = 'Traceback (most recent call last):\n  File "app_slave.py", line 7, in <module>\n'
    assert client.ended(client.begin()) == (
        0,
        text + "    raise ValueError('Größe')\nValueError: Größe\n",
    )


@pytest.mark.parametrize(
    ("crash", "end"),
    [
        (
            "ctypes.windll.kernel32.TerminateProcess(ctypes.c_void_p(-1), 0xC0000005)",
            "ended by Windows: exception 0xc0000005",
        ),
        ("os._exit(3)", "pyboinc: exit status 3"),
    ],
)
def test_crash_is_not_reported_as_client_error(client: WindowsClient, crash: str, end: str) -> None:
    """The task must exit with 0, or the client would stop asking for work for a while."""
    out = client.give_job(
        f"import ctypes, os\n{SLAVE_PRELUDE}pyboinc_return_output(given)\n{crash}\n"
    )
    status, text = client.ended(client.begin())
    assert (status, text.splitlines()[-1]) == (0, end)
    assert (client.slot / "boinc_finish_called").exists()
    assert not out.exists()


def test_task_of_a_killed_client_ends_and_can_be_started_again(client: WindowsClient) -> None:
    """The orphaned task must end although it is suspended, and the new task waits for that."""
    client.give_job(COMPUTE)
    client.begin()
    until(lambda: logged_lines(client) == ["begun"])
    client.send("<suspend/>")
    until(lambda: is_idle(client))
    client.started[0].kill()
    task = client.begin()
    until(lambda: logged_lines(client) == ["begun", "begun"])
    client.send("<abort/>")
    assert client.ended(task) == (194, "")
    until(lambda: not list(processes_of(str(client.slot))))


def test_job_exceeding_memory_limit_is_stopped(client: WindowsClient) -> None:
    hungry = "data = bytearray(10**6) * 250\nwhile True: pass\n"
    client.tell(rsc_memory_bound=2e8)
    client.give_job(f"import subprocess, sys\nsubprocess.run([sys.executable, '-c', {hungry!r}])")
    status, text = client.ended(client.begin())
    assert (status, text.partition(" (")[0]) == (0, "memory limit 200 MB reached")
    assert text.endswith("\npyboinc: exit status 198\n")


def test_unsigned_archive_is_rejected(client: WindowsClient) -> None:
    client.give_job(COMPUTE)
    archive = client.project / "pyb_1_0_slave.zip"
    archive.write_bytes(archive.read_bytes() + b"x")
    status, text = client.ended(client.begin())
    assert status == 0
    assert text.startswith("pyboinc: ") and text.endswith("\npyboinc: exit status 2\n")
    assert not (client.slot / "program").exists()


def test_file_name_that_windows_forbids_is_reported_with_exit_status_0(
    client: WindowsClient,
) -> None:
    client.give_job(COMPUTE)
    files = {"app_slave.py": COMPUTE.encode(), "at 12:30?.csv": b""}
    client.give("slave.zip", client.system.sign(files))
    status, text = client.ended(client.begin())
    assert (status, "12:30?.csv" in text) == (0, True)


def test_subprocess_finds_the_jobs_wheels(system: Wine, client: WindowsClient) -> None:
    """The wheel replaces a package of the app version, and has a .pth file and a data file."""
    wheel = uncompressed_zip(
        {
            "tzdata/__init__.py": b"height = 7\n",
            "more/tides.py": b"",
            "waves.pth": b"more\n",
            "waves-1.data/data/share/waves": b"",
        }
    )
    digest = sha256(wheel).hexdigest()
    out = client.give_job("")
    child = "import os, sys, tides, tzdata; print(tzdata.height, os.listdir(sys.prefix + '/share'))"
    program = (
        f"{SLAVE_PRELUDE}import subprocess, sys\n"
        f"pyboinc_return_output(subprocess.check_output([sys.executable, '-c', {child!r}]))\n"
    )
    zipped = uncompressed_zip({"app_slave.py": program.encode()})
    client.give("slave.zip", signing.sign_archive(zipped, "app_slave.py", system.key, [digest]))
    client.give(wheel_name(digest), wheel, wheel_name(digest))
    assert client.ended(client.begin()) == (0, "")
    assert load_output(out) == b"7 ['waves']\r\n"


def test_slave_subprocesses_find_same_modules(client: WindowsClient) -> None:
    out = client.give_job(
        SLAVE_PRELUDE + "import datetime, multiprocessing, zoneinfo\n"
        "def power(number):\n"
        "    there = datetime.datetime(2026, 7, 1, tzinfo=zoneinfo.ZoneInfo('Europe/Berlin'))\n"
        "    return number ** given, there.utcoffset().seconds\n"
        "if __name__ == '__main__':\n"
        "    with multiprocessing.Pool(1) as pool:\n"
        "        pyboinc_return_output(pool.map(power, [2]))\n"
    )
    assert client.ended(client.begin()) == (0, "")
    assert load_output(out) == [(128, 7200)]


def test_emulated_and_windows_hosts_agree(system: Wine, tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path / "job", 4)
    gate = hold_emulated_hosts(workdir)
    version = versions.AppVersion("pyboinc", "1.0", versions.WINDOWS, system.public_key)
    program = system.app_version()
    xml = version_xml(version, program.name)
    versions.write_version(
        version, workdir.path, {program.name: program.read_bytes(), "version.xml": xml}
    )

    def work(client: FakeClient, name: str, _: int) -> None:
        gate.touch()
        fetched = {
            file_name: urlopen(url).read() for file_name, url in client.tasks[name].files.items()
        }
        assert fetched.pop("") == program.read_bytes()
        for number in range(3):
            host = WindowsClient(tmp_path / f"{name} {number}", system)
            for file_name, data in fetched.items():
                host.give(file_name, data)
            out = host.give("out", None)
            process = host.begin()
            try:
                process.wait(30)
            # A task can hang on a busy machine, so try again.
            except subprocess.TimeoutExpired:
                host.close()
                continue
            assert host.ended(process) == (0, "")
            host.close()
            client.finish(name, out.read_bytes())
            return

    key = system.workdir / "key.pem"
    flags = ("--serve", "127.0.0.1:0", "--quorum=2", f"--signing-key={key}")
    crowd = Crowd(workdir, workdir.start(*flags), 1, 1, (versions.WINDOWS,), work)
    workdir.check(crowd.run(), "The answer is 14\n")
    agreed: dict[object, set[str]] = {}
    for number, host in workdir.select("select workunit, host from result where outcome = 1"):
        agreed.setdefault(number, set()).add(str(host).partition("-")[0])
    # A client's host is named "boinc-...", and an emulated one "host-...".  Some job must have
    # succeeded on both.
    assert {"boinc", "host"} in agreed.values()


def test_codec_and_slave_tests_pass_on_windows(system: Wine, tmp_path: Path) -> None:
    chosen = (
        "unit/codec/test_codec.py",
        "programs/codec/test_codec_runs.py",
        "unit/slave/test_slave.py",
        "programs/slave/test_slave_runs.py",
        "unit/slave38",
    )
    for pattern in (*chosen, "support/**/*.py", "unit/slave38/*.py", "data/*"):
        for path in TESTS.glob(pattern):
            copy = tmp_path / path.relative_to(ROOT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            if path.is_file():
                copy.write_bytes(path.read_bytes())
    (tmp_path / "tests/pytest.ini").write_text(
        "[pytest]\npythonpath = support support/codec_cases\n"
    )
    # Left out: encode()'s local error messages, long doubles (which Windows lacks), and tests that
    # start a process for behaviour that the tests above cover with the launcher.
    other = "what_to_send or reported_with_path or encode_rejects or tampered_archive"
    other += " or signed_archive_runs or standalone or importing_slave or inputs_module"
    other += " or local_module or a_slave_returns or injected_names or slave_resumes"
    other += " or slave_traceback or missing_input or missing_package"
    options = ["-q", "-p", "no:cacheprovider", "--basetemp=temporary", "-k", f"not ({other})"]
    status, text = system.run("-m", "pytest", *options, *chosen, cwd=tmp_path / "tests")
    assert status == 0, text


def test_master_on_windows_suggests_wsl(system: Wine, tmp_path: Path) -> None:
    click = find_spec("click")
    assert click is not None and click.origin is not None
    places = [f"Z:{path}" for path in (ROOT, Path(click.origin).parents[1])]
    (tmp_path / "master.py").write_text(f"import sys\nsys.path[:0] = {places}\n{PROGRAMS[0]}\n")
    (tmp_path / "command.py").write_text(f"import sys\nsys.path[:0] = {places}\n{PROGRAMS[2]}\n")
    for name in ("master.py", "command.py"):
        status, text = system.run(name, cwd=tmp_path)
        assert (status, text.count("\n")) == (2, 1), text
        assert "wsl --install" in text
