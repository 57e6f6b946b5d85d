"""Tests the app versions for this platform, by starting them as a BOINC client would.

An app version has one of two *forms*.  The self-contained form bundles Python, and the "python3"
form uses the host's.  Many tests run with both.  The input of a job selects what the test slave,
PROGRAM, does.
"""

from __future__ import annotations

import fcntl
import io
import marshal
import os
import shutil
import stat
import subprocess
import sys
import xml.etree.ElementTree as ElementTree
import zipfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from job_hosts.clients import PROJECT, Client
from job_hosts.computers import Fifo
from job_hosts.pythons import THIS_PLATFORM, mirror
from source import PACKAGE
from tooling.layers import MODULES, SLAVE_HALF, package_of

from pyboinc import codec
from pyboinc.errors import ConfigurationError, RejectedArchive
from pyboinc.shipping import app_versions
from pyboinc.shipping.app_versions import (
    bundled_modules,
    bytecode,
    slave_half,
    system_python,
    unix,
    version_xml,
)
from pyboinc.shipping.app_versions.self_contained import Builder
from pyboinc.shipping.archive import signing
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
from pyboinc.slave.archive import public_key_text
from pyboinc.slave.package_cache import CACHE, remove_unused, wheel_name

PROGRAM = b"""
import os, sys, time
from pyboinc import pyboinc_fraction_done, pyboinc_get_input, pyboinc_return_output
from pyboinc import pyboinc_save_checkpoint
work = pyboinc_get_input()
pyboinc_fraction_done(0.5)
if work == "far away":
    os.chdir("/")
    import sqlite3, decimal
elif work == "all names":
    from pyboinc import *
    try:
        pyboinc_call("app_slave.py", 7)
    except PyboincError as error:
        work = str(error)
elif work == "fail":
    raise ValueError("seven")
elif work == "wait":
    with open("../signpost", "w") as file:
        file.write("%d\\n" % os.getpid())
    time.sleep(1000)
pyboinc_save_checkpoint(work)
pyboinc_return_output({
    "work": work, "argv": sys.argv[1:], "executable": sys.executable, "here": os.listdir("."),
    "libraries": os.environ.get("LD_LIBRARY_PATH"), "version": list(sys.version_info[:2]),
    "path": sys.path, "threads": os.environ.get("OMP_NUM_THREADS"),
})
"""
ZIPPED = uncompressed_zip({"app_slave.py": PROGRAM})


@dataclass
class BuiltVersion:
    """An app version in one of the two forms, and the environment that it needs.

    *main* is the name of the file that a client starts.  *key* signs the archives that it accepts.
    """

    directory: Path
    main: str
    environment: Mapping[str, str]
    key: rsa.RSAPrivateKey


@pytest.fixture(scope="session")
def built_versions(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, rsa.RSAPrivateKey]:
    """The directory in which both forms are built, and the key that they trust.

    A file lock ensures that they are built only once, even if the tests run in several processes.
    """
    base = tmp_path_factory.getbasetemp()
    base = base.parent if "PYTEST_XDIST_WORKER" in os.environ else base
    workdir = base / "built"
    key_file = base / "built.pem"
    with open(base / "built.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not key_file.exists():
            key = signing.generate()
            public_key = signing.public_key(key)
            version = app_versions.AppVersion("pyboinc", "1.0", THIS_PLATFORM, public_key)
            builder = Builder(base, mirror=str(mirror(base / "pythons")))
            builder.fetch([THIS_PLATFORM])
            files, _ = builder.build(version)
            app_versions.write_version(version, workdir / "self-contained", files)
            app_versions.write_version(version, workdir / "python3", system_python.build(version))
            signing.save(key, key_file)
        return workdir, signing.load(key_file)


def load_form(built_versions: tuple[Path, rsa.RSAPrivateKey], name: str) -> BuiltVersion:
    """Return the app version of the form *name*, which is "python3" or "self-contained"."""
    workdir, key = built_versions
    directory = workdir / name / "apps" / "pyboinc" / "1.0" / THIS_PLATFORM
    (main,) = [
        element.findtext("physical_name") or ""
        for element in ElementTree.parse(directory / "version.xml").getroot().findall("file")
        if element.find("main_program") is not None
    ]
    python = Path(sys.executable).resolve().parent
    # The self-contained form must work with an empty environment.
    environment = {"PATH": str(python)} if name == "python3" else {}
    return BuiltVersion(directory, main, environment, key)


@pytest.fixture(scope="module", params=["python3", "self-contained"])
def any_form(
    request: pytest.FixtureRequest, built_versions: tuple[Path, rsa.RSAPrivateKey]
) -> BuiltVersion:
    return load_form(built_versions, request.param)


class Volunteer(Client):
    """Imitates a BOINC client that has downloaded an app version and one job.

    The downloaded files are hard links to the built ones, which all tests share.  A test that wants
    to change one must therefore unlink it first.

    From ``Client``: ``project`` and ``slot`` are the client's directories, ``give()`` provides a
    file for the job, and ``ended()`` waits for a process and returns its exit status and stderr.
    """

    def __init__(self, data: Path, version: BuiltVersion) -> None:
        super().__init__(data)
        self.version = version
        for path in version.directory.iterdir():
            if path.name != "version.xml":
                os.link(path, self.project / path.name)
        signed = signing.sign_archive(ZIPPED, "app_slave.py", version.key)
        self.archive = self.give("slave.zip", signed, "pyb_slave_1.zip")
        self.out = self.give("out", None, "pyb_1_0_0_r7_0")

    def begin(self, work: object, *arguments: str, **environment: str) -> subprocess.Popen[str]:
        """Start the job whose input is *work*."""
        self.give("in", codec.encode(work), "pyb_1_0.in")
        command = [f"../../projects/{PROJECT}/{self.version.main}", *arguments]
        return self.start(command, {**self.version.environment, **environment})

    def answer(self) -> dict[str, object]:
        """Return the job's decoded output."""
        value = codec.decode(self.out.read_bytes(), codec.Registry({}))
        assert isinstance(value, dict)
        return value


@pytest.fixture(scope="module")
def other_key() -> rsa.RSAPrivateKey:
    """A private key that the app versions do not trust."""
    return signing.generate()


@pytest.fixture
def volunteer(tmp_path: Path, any_form: BuiltVersion) -> Iterator[Volunteer]:
    client = Volunteer(tmp_path, any_form)
    yield client
    client.close()


# -- in a slot, as a client starts it


def test_job_runs_in_client_slot_with_empty_environment(volunteer: Volunteer) -> None:
    process = volunteer.begin("seven")
    assert volunteer.ended(process) == (0, "")
    assert volunteer.answer()["work"] == "seven"
    assert volunteer.answer()["threads"] == "1"
    assert (volunteer.slot / "boinc_finish_called").read_text() == "0\n"
    status = volunteer.status()
    assert status is not None
    assert status["fraction_done"] == 0.5
    assert status["current_cpu_time"] > 0


def test_tampered_or_foreign_archive_is_rejected(
    volunteer: Volunteer, other_key: rsa.RSAPrivateKey
) -> None:
    changed = volunteer.archive.read_bytes().replace(b"seven", b"eight")
    other = signing.sign_archive(ZIPPED, "app_slave.py", other_key)
    for data in (changed, other):
        volunteer.archive.write_bytes(data)
        status, stderr = volunteer.ended(volunteer.begin("seven"))
        assert status == 0, "an error would keep the client away from everybody's jobs"
        assert stderr.startswith("pyboinc: the slave's archive is ")
        assert stderr.split("\n", 1)[1] == "\npyboinc: exit status 2\n"
        assert not volunteer.out.exists()
        assert not (volunteer.slot / "program").exists()


def test_job_command_line_is_ignored(volunteer: Volunteer, other_key: rsa.RSAPrivateKey) -> None:
    """The command line comes from the server and is not signed, so it must have no effect."""
    (volunteer.slot / "key").write_text(signing.public_key(other_key))
    code = "from multiprocessing.resource_tracker import main; import os; os._exit(99)"
    for words in (["-c", code], ["--multiprocessing-fork"]):
        assert volunteer.ended(volunteer.begin("seven", *words)) == (0, "")
        assert volunteer.answer()["argv"] == []
    volunteer.archive.write_bytes(signing.sign_archive(ZIPPED, "app_slave.py", other_key))
    assert "exit status 2" in volunteer.ended(volunteer.begin("seven", "--public-key", "key"))[1]


@pytest.mark.parametrize(
    ("project_path", "volunteer_path"),
    [(f"projects/{PROJECT}", ""), (PROJECT, "/opt/lib:/opt/other")],
)
def test_project_directory_is_removed_from_library_path(
    volunteer: Volunteer, volunteer_path: str, project_path: str
) -> None:
    """The client adds directories to this path in which the server can place files.

    The volunteer's own entries must stay.  The second case has the form that the path has on macOS.
    """
    client_path = f"../../{project_path}:.:../.."
    path = f"{client_path}:{volunteer_path}" if volunteer_path else client_path
    assert volunteer.ended(volunteer.begin("seven", LD_LIBRARY_PATH=path)) == (0, "")
    assert volunteer.answer()["libraries"] == (volunteer_path or None)


def test_lazy_imports_work_after_slave_changes_directory(volunteer: Volunteer) -> None:
    assert volunteer.ended(volunteer.begin("far away")) == (0, "")
    assert volunteer.answer()["work"] == "far away"


def test_star_import_works_in_slave(volunteer: Volunteer) -> None:
    assert volunteer.ended(volunteer.begin("all names")) == (0, "")
    assert "pyboinc_call is for a master program" in str(volunteer.answer()["work"])


def test_a_traceback_shows_the_slaves_frames_only(volunteer: Volunteer) -> None:
    """The exit status is 0 even so, because an error makes the client back off from the project."""
    status, stderr = volunteer.ended(volunteer.begin("fail"))
    assert status == 0
    assert [line for line in stderr.splitlines() if "File" in line] == [
        '  File "app_slave.py", line 17, in <module>'
    ]
    assert stderr.endswith("ValueError: seven\n")
    assert (volunteer.slot / "boinc_finish_called").exists()


def test_app_version_runs_without_client(any_form: BuiltVersion, tmp_path: Path) -> None:
    for path in any_form.directory.iterdir():
        shutil.copy(path, tmp_path)
    archive = signing.sign_archive(ZIPPED, "app_slave.py", any_form.key)
    (tmp_path / "slave.zip").write_bytes(archive)
    (tmp_path / "in").write_bytes(codec.encode("seven"))
    for command in ([f"./{any_form.main}"], ["/bin/sh", any_form.main]):
        environment = any_form.environment or {"PATH": os.defpath}
        subprocess.run(command, cwd=tmp_path, env=environment, check=True)
        value = codec.decode((tmp_path / "out").read_bytes(), codec.Registry({}))
        assert isinstance(value, dict) and value["work"] == "seven"
        (tmp_path / "out").unlink()


def test_quit_message_exits_with_status_0(volunteer: Volunteer) -> None:
    # The slave writes a line to this named pipe once it is running.
    signpost = Fifo(volunteer.slot / "signpost")
    process = volunteer.begin("wait")
    signpost.line()
    volunteer.send("<quit/>")
    assert volunteer.ended(process) == (0, "")


@pytest.fixture
def self_contained(built_versions: tuple[Path, rsa.RSAPrivateKey]) -> BuiltVersion:
    return load_form(built_versions, "self-contained")


def test_the_self_contained_form_needs_no_python(
    self_contained: BuiltVersion, tmp_path: Path
) -> None:
    volunteer = Volunteer(tmp_path, self_contained)
    assert volunteer.ended(volunteer.begin("seven")) == (0, "")
    answer = volunteer.answer()
    (unpacked,) = (volunteer.project / CACHE).iterdir()
    assert answer["executable"] == str(unpacked / "bin/python3")
    places = {str(path) for path in answer["path"]}  # type: ignore[attr-defined]
    assert {path for path in places if not path.startswith(f"{unpacked}/")} == {
        str(volunteer.slot / "program")
    }
    volunteer.close()


SPAWNING = """\
import multiprocessing
from pyboinc import pyboinc_get_input, pyboinc_return_output

if __name__ == "__main__":
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        pyboinc_return_output({"work": pool.map(len, [pyboinc_get_input()])})
"""


def test_slave_can_use_multiprocessing_spawn(self_contained: BuiltVersion, tmp_path: Path) -> None:
    volunteer = Volunteer(tmp_path, self_contained)
    zipped = uncompressed_zip({"app_slave.py": SPAWNING.encode()})
    volunteer.archive.write_bytes(signing.sign_archive(zipped, "app_slave.py", self_contained.key))
    assert volunteer.ended(volunteer.begin("seven")) == (0, "")
    assert volunteer.answer() == {"work": [5]}
    volunteer.close()


def test_python_and_wheels_are_unpacked_once(self_contained: BuiltVersion, tmp_path: Path) -> None:
    """The downloads are overwritten after the first job, so the second one must use the cache."""
    volunteer = Volunteer(tmp_path, self_contained)
    wheel = uncompressed_zip({"waves.py": b"def height(text):\n    return len(text)\n"})
    digest = sha256(wheel).hexdigest()
    downloads = [volunteer.give(wheel_name(digest), wheel, wheel_name(digest))]
    downloads.append(volunteer.project / f"{self_contained.main}_runtime")
    program = "import waves\n" + SPAWNING.replace("map(len", "map(waves.height")
    zipped = uncompressed_zip({"app_slave.py": program.encode()})
    signed = signing.sign_archive(zipped, "app_slave.py", self_contained.key, [digest])
    volunteer.archive.write_bytes(signed)
    for work in "seven", "eleven":
        assert volunteer.ended(volunteer.begin(work)) == (0, "")
        assert volunteer.answer() == {"work": [len(work)]}
        for path in downloads:
            path.unlink()
            path.write_bytes(b"theirs")
        volunteer.out.unlink()
        (volunteer.slot / "boinc_finish_called").unlink()
    # Clients refuse file names that contain "..", so a server can't put files into the cache.
    assert ".." in CACHE, "that is why a server can't name it"
    assert len(os.listdir(volunteer.project / CACHE)) == 3  # Python, wheel and environment
    for path in downloads:
        path.unlink()
    remove_unused(str(volunteer.project / CACHE))
    assert os.listdir(volunteer.project / CACHE) == []
    volunteer.close()


def test_changed_python_is_unpacked_again(self_contained: BuiltVersion, tmp_path: Path) -> None:
    volunteer = Volunteer(tmp_path, self_contained)
    assert volunteer.ended(volunteer.begin("seven")) == (0, "")
    volunteer.out.unlink()
    (volunteer.slot / "boinc_finish_called").unlink()
    (entry,) = (volunteer.project / CACHE).iterdir()
    # Any file will do, if Python can start without it.
    module = next(entry.glob("lib/*/lib-dynload/*lsprof*"), None) or next(entry.glob("lib/*/*.txt"))
    original = module.read_bytes()
    assert module.stat().st_mode & 0o222 == 0
    module.chmod(0o644)
    module.write_bytes(bytes(len(original)))

    assert volunteer.ended(volunteer.begin("seven")) == (0, "")
    assert "unpacking them again" in (volunteer.slot / "boinc_temporary_exit").read_text()
    assert not volunteer.out.exists()

    (volunteer.slot / "boinc_temporary_exit").unlink()
    assert volunteer.ended(volunteer.begin("seven")) == (0, "")
    assert volunteer.answer()["executable"] == str(entry / "bin/python3")
    assert module.read_bytes() == original

    (standard_library,) = entry.glob("lib/*.zip")  # Python needs this file to start at all
    standard_library.chmod(0o644)
    standard_library.write_bytes(b"damaged")
    (volunteer.slot / "boinc_finish_called").unlink()
    assert volunteer.ended(volunteer.begin("seven")) == (0, "")
    assert standard_library.stat().st_size > len(b"damaged")
    volunteer.close()


def test_another_python_version_runs_from_source(
    built_versions: tuple[Path, rsa.RSAPrivateKey], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The Python to bundle is not the one that builds, so it could not load our bytecode.

    The app version must then contain source files instead.
    """
    workdir, key = built_versions
    for module in unix, bytecode:
        monkeypatch.setattr(module, "PYTHON_VERSION", "3.99")
    version = app_versions.AppVersion("pyboinc", "1.0", THIS_PLATFORM, signing.public_key(key))
    files, _ = Builder(tmp_path, mirror=str(workdir.parent / "pythons")).build(version)
    assert b"pyboinc/errors.pyc" not in files[f"{version.name}_runtime"]
    app_versions.write_version(version, tmp_path, files)
    volunteer = Volunteer(
        tmp_path, BuiltVersion(version.directory(tmp_path), version.name, {}, key)
    )
    assert volunteer.ended(volunteer.begin("far away")) == (0, "")
    assert volunteer.answer()["work"] == "far away"
    volunteer.close()


@pytest.mark.parametrize("shell", ["dash", "zsh", "bash"])
def test_launcher_runs_in_every_shell(any_form: BuiltVersion, tmp_path: Path, shell: str) -> None:
    """/bin/sh is dash on Debian, bash on Fedora, and may be zsh on macOS."""
    program = shutil.which(shell)
    if program is None:
        pytest.skip(f"no {shell} here")
    (tmp_path / "sh").symlink_to(program)  # under this name, a shell runs in POSIX mode
    volunteer = Volunteer(tmp_path / "a b \u00fc", any_form)
    main = volunteer.project / any_form.main
    text = main.read_bytes()
    main.unlink()
    main.write_bytes(text.replace(b"#!/bin/sh", b"#!" + bytes(tmp_path / "sh"), 1))
    main.chmod(0o755)
    libraries = f"../../projects/{PROJECT}:.:../..:/opt/lib"
    assert volunteer.ended(volunteer.begin("seven", LD_LIBRARY_PATH=libraries)) == (0, "")
    assert volunteer.answer()["libraries"] == "/opt/lib"
    volunteer.close()


def test_unpack_failure_is_reported_and_retried_later(
    self_contained: BuiltVersion, tmp_path: Path
) -> None:
    volunteer = Volunteer(tmp_path, self_contained)
    runtime = volunteer.project / f"{self_contained.main}_runtime"
    data = runtime.read_bytes()
    runtime.unlink()
    runtime.write_bytes(data[: len(data) // 2])
    status, stderr = volunteer.ended(volunteer.begin("seven"))
    assert status == 0
    assert f"cannot unpack Python in ../../projects/{PROJECT}/{CACHE}: it needs tar and " in stderr
    exit_request = (volunteer.slot / "boinc_temporary_exit").read_text()
    assert exit_request == "600\nno room for Python on the disk\n"
    assert os.listdir(volunteer.project / CACHE) == []
    (tmp_path / "nowhere").mkdir()
    status, _ = volunteer.ended(volunteer.begin("seven", PATH=str(tmp_path / "nowhere")))
    assert status != 0, "a computer without tar never can"
    volunteer.close()


# -- the python3 form


@pytest.fixture
def python3_form(built_versions: tuple[Path, rsa.RSAPrivateKey]) -> BuiltVersion:
    return load_form(built_versions, "python3")


def test_host_python_settings_do_not_affect_job(python3_form: BuiltVersion, tmp_path: Path) -> None:
    volunteer = Volunteer(tmp_path, python3_form)
    for name in ("json", "zlib", "sitecustomize", "usercustomize", "pyboinc"):
        (volunteer.slot / f"{name}.py").write_text("raise SystemExit('theirs')\n")
    hostile = {"PYTHONPATH": ".", "PYTHONHOME": "/nowhere", "PYTHONWARNINGS": "error"}
    ended = volunteer.ended(volunteer.begin("seven", PYTHONINSPECT="1", HOME="/", **hostile))
    assert ended == (0, "")
    assert "." not in volunteer.answer()["path"]  # type: ignore[operator]
    volunteer.close()


def test_a_mac_without_python_shows_no_dialog(python3_form: BuiltVersion, tmp_path: Path) -> None:
    """Without the developer tools, macOS's python3 is a stub that offers to install them."""
    stub = tmp_path / "python3"
    programs = {stub: f"touch {tmp_path}/asked", tmp_path / "uname": "echo Darwin"}
    for path, text in {**programs, tmp_path / "xcode-select": "exit 2"}.items():
        path.write_text(f"#!/bin/sh\n{text}\n")
        path.chmod(0o755)
    text = (python3_form.directory / python3_form.main).read_bytes()
    (tmp_path / "program").write_bytes(text.replace(b"/usr/bin/python3", bytes(stub), 1))
    subprocess.run(
        ["/bin/sh", "program"],
        cwd=tmp_path,
        env={"PATH": str(tmp_path)},
        capture_output=True,
        check=False,
    )
    assert not (tmp_path / "asked").exists()


def test_missing_or_old_python_is_reported(python3_form: BuiltVersion, tmp_path: Path) -> None:
    text = (python3_form.directory / python3_form.main).read_bytes()
    program = tmp_path / "program"
    program.write_bytes(text.replace(b'PATH="', b'PATH=/nowhere; : "', 1))
    run = subprocess.run(["/bin/sh", program], capture_output=True, text=True, check=False)
    assert (run.returncode, run.stderr.count("\n")) == (1, 1)
    assert "no python3 on this computer; it needs Python 3.8" in run.stderr
    main = slave_half.runnable_files("key")["__main__.py"].decode().replace("(3, 8)", "(4, 0)")
    run = subprocess.run([sys.executable, "-c", main], capture_output=True, text=True, check=False)
    assert (run.returncode, run.stderr.count("\n")) == (1, 1)
    assert "python3 is 3." in run.stderr


def oldest_python() -> str | None:
    """Return the path of a working Python 3.8, or None if there is none."""
    root = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv"))
    candidates = [*root.glob("versions/3.8.*/bin/python3.8"), shutil.which("python3.8")]
    for path in filter(None, candidates):
        if subprocess.run([path, "-c", ""], capture_output=True).returncode == 0:
            return str(path)
    return None


def test_app_version_runs_on_oldest_python(python3_form: BuiltVersion, tmp_path: Path) -> None:
    oldest = oldest_python()
    if oldest is None:
        return
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin" / "python3").symlink_to(oldest)
    volunteer = Volunteer(tmp_path / "data", python3_form)
    process = volunteer.begin("seven", PATH=f"{tmp_path}/bin")
    assert volunteer.ended(process) == (0, "")
    assert volunteer.answer()["version"] == [3, 8]
    volunteer.close()


def test_build_is_reproducible(built_versions: tuple[Path, rsa.RSAPrivateKey]) -> None:
    """``write_version`` returns False only if identical files already exist."""
    workdir, key = built_versions
    version = app_versions.AppVersion("pyboinc", "1.0", THIS_PLATFORM, signing.public_key(key))
    files = system_python.build(version)
    assert app_versions.write_version(version, workdir / "python3", files) is False


def test_app_version_contains_only_slave_side_modules(python3_form: BuiltVersion) -> None:
    data = (python3_form.directory / python3_form.main).read_bytes()
    members = set(zipfile.ZipFile(io.BytesIO(data)).namelist()) - {
        "pyboinc/",
        "pyboinc/concurrent/",
        "pyboinc/multiprocessing/",
        "pyboinc/codec/",
        "pyboinc/slave/",
        "pyboinc/slave/calls/",
        "pyboinc/slave/calls/files/",
        "pyboinc/slave/calls/observers/",
        "pyboinc/slave/calls/results/",
        "pyboinc/system/",
    }
    assert members == {"__main__.py", *slave_half.source_files()}
    slave_half_modules = {
        module.name for module in MODULES if package_of(module.name) in SLAVE_HALF
    }
    slave_half_modules -= {
        f"pyboinc.system.{name}"
        for name in (
            "covers",
            "exit_code",
            "landlock",
            "lifetimes",
            "overlays",
            "peak_memory",
            "polling",
            "socket_owners",
            "storage",
        )
    }
    modules = {name.removesuffix(".py").replace("/", ".") for name in slave_half.source_files()}
    assert {name.removesuffix(".__init__") for name in modules} == slave_half_modules
    for name, text in slave_half.source_files().items():
        assert (PACKAGE.parent / name).read_bytes() == text


# -- directories and names


def test_app_version_directory_has_boinc_layout(any_form: BuiltVersion) -> None:
    assert any_form.directory.parts[-4:] == ("apps", "pyboinc", "1.0", THIS_PLATFORM)
    root = ElementTree.parse(any_form.directory / "version.xml").getroot()
    assert root.findtext("api_version") == "7.0.0"
    listed = {element.findtext("physical_name") for element in root.findall("file")}
    on_disk = {path.name for path in any_form.directory.iterdir()} - {"version.xml"}
    assert listed == on_disk
    for name in on_disk:
        assert name.startswith(f"pyboinc_1.0_{THIS_PLATFORM}")
        assert stat.S_IMODE((any_form.directory / name).stat().st_mode) == 0o755


def test_existing_app_version_is_never_overwritten(
    python3_form: BuiltVersion, tmp_path: Path
) -> None:
    version = app_versions.AppVersion(
        "pyboinc", "1.0", THIS_PLATFORM, signing.public_key(python3_form.key)
    )
    files = system_python.build(version)
    assert app_versions.write_version(version, tmp_path, files) is True
    assert app_versions.write_version(version, tmp_path, files) is False
    with pytest.raises(ConfigurationError, match="give the next --version"):
        app_versions.write_version(version, tmp_path, {**files, "version.xml": b""})
    assert (version.directory(tmp_path) / "version.xml").read_bytes() == files["version.xml"]
    assert os.listdir(version.directory(tmp_path).parent) == [THIS_PLATFORM]


@pytest.mark.parametrize(
    ("app", "version", "platform", "message"),
    [
        ("py boinc", "1.0", THIS_PLATFORM, "an app's name"),
        ("../x", "1.0", THIS_PLATFORM, "an app's name"),
        ("pyboinc", "1", THIS_PLATFORM, "two numbers"),
        ("pyboinc", "1.0.0", THIS_PLATFORM, "two numbers"),
        ("pyboinc", "1.0", "windows", "no platform 'windows'"),
    ],
)
def test_invalid_names_are_rejected(
    python3_form: BuiltVersion, app: str, version: str, platform: str, message: str
) -> None:
    with pytest.raises(ConfigurationError, match=message):
        app_versions.AppVersion(app, version, platform, signing.public_key(python3_form.key))


def test_invalid_public_key_is_rejected() -> None:
    with pytest.raises(RejectedArchive, match="not a PyBOINC public key"):
        app_versions.AppVersion("pyboinc", "1.0", THIS_PLATFORM, "no key")


def test_uncompilable_files_are_left_unchanged(monkeypatch: pytest.MonkeyPatch) -> None:
    files = {"a.py": b"x = 1\n", "template.py": b"class {name}:\n", "zero.py": b"\0", "x.txt": b""}
    compiled = bytecode.replace_with_pyc(files)
    assert set(compiled) == {"a.pyc", "template.py", "zero.py", "x.txt"}
    scope: dict[str, object] = {}
    exec(marshal.loads(compiled["a.pyc"][16:]), scope)  # skips the header of the .pyc
    assert scope["x"] == 1

    def refuse(value: object, version: int) -> bytes:
        raise ValueError("unmarshallable object")

    monkeypatch.setattr(marshal, "dumps", refuse)
    assert bytecode.replace_with_pyc({"slice.py": b"y = [1, 2][1:]\n"}) == {
        "slice.py": b"y = [1, 2][1:]\n"
    }


def test_versions_are_sorted_numerically(tmp_path: Path) -> None:
    for version in ("1.10", "1.9"):
        (tmp_path / version / THIS_PLATFORM).mkdir(parents=True)

    assert [entry.version for entry in app_versions.versions_in(tmp_path)] == ["1.9", "1.10"]


def test_a_compiled_module_counts_as_bundled() -> None:
    """A single extension file is a module, but a directory of shared libraries is not."""
    version = app_versions.AppVersion(
        "pyboinc", "1.0", THIS_PLATFORM, public_key_text((1 << 4096) - 1)
    )
    files = ["ujson.cpython-311-x86_64-linux-gnu.so", "PIL/Image.py", "pillow.libs/libz.so"]

    assert bundled_modules(version_xml(version, "main", (), files)) == {"ujson", "PIL"}
