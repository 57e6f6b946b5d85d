"""Creates the directory of a BOINC project, for tests that need no running server.

The directory looks like one that BOINC's tool `make_project` has just created.  Parts that no test
needs are left out: the daemons, the web pages and the scheduler.  The programs in ``bin/`` are
small shell scripts that imitate BOINC's.
"""

from __future__ import annotations

import re
import shutil
import socket
import stat
import subprocess
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path

from source import ROOT

from pyboinc.shipping.archive import signing
from pyboinc.shipping.archive.signing import generate

SCRIPTS = ROOT / "pyboinc" / "backends" / "boinc" / "bin"


class Assimilator:
    """A minimal project in which a test can run the script ``pyboinc_assimilate`` with *shell*.

    Batch 7 is registered, and its outputs go to ``new/`` in *job_directory*.
    """

    def __init__(self, project: Path, job_directory: Path, shell: str = "sh") -> None:
        self.project = project
        self.pyboinc_folder = project / "pyboinc"
        self.new = job_directory / "new"
        self.upload = project / "upload" / "1a"
        self.daemon_directory = project / "tmp_host"
        for path in (
            project / "bin",
            self.upload,
            self.daemon_directory,
            self.new,
            job_directory / "old",
        ):
            path.mkdir(parents=True)
        for name in ("batches", "failed", "kept"):
            (self.pyboinc_folder / name).mkdir(parents=True)
        shutil.copy(SCRIPTS / "pyboinc_assimilate", project / "bin")
        self.command = [shell, "../bin/pyboinc_assimilate"]
        self.register(7)

    def register(self, batch: int) -> None:
        """Register *batch*, as a master does before it creates jobs."""
        (self.pyboinc_folder / "batches" / str(batch)).write_text(f"{self.new}\n")

    def upload_output(self, name: str = "pyb_7_3_0_r123456_0", data: bytes = b"output") -> str:
        """Store an uploaded output; return the path that the daemon would pass to the script."""
        (self.upload / name).write_bytes(data)
        return f"../upload/1a/{name}"

    def call(self, *arguments: object, **environ: str) -> subprocess.CompletedProcess[str]:
        """Run the script with these *arguments*, as BOINC's assimilator daemon does."""
        return subprocess.run(
            [*self.command, *map(str, arguments)],
            cwd=self.daemon_directory,
            env={"PATH": "/usr/bin:/bin", **environ},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=60,
        )

    def delivered_files(self) -> dict[str, bytes]:
        """Return the contents of the files in the job directory's new/, by name."""
        return {path.name: path.read_bytes() for path in self.new.iterdir()}

    def kept_files(self) -> dict[str, bytes]:
        """Return the outputs that the script could not deliver, by their paths in kept/."""
        folder = self.pyboinc_folder / "kept"
        files = [path for path in folder.rglob("*") if path.is_file()]
        return {str(path.relative_to(folder)): path.read_bytes() for path in files}

    def failure_logs(self) -> dict[str, str]:
        """Return the text of each batch's log of failed jobs in failed/, by file name."""
        return {path.name: path.read_text() for path in (self.pyboinc_folder / "failed").iterdir()}


_OPTIONS = """\
long_name: A project
db_user: nobody
db_name: none
db_passwd: open sesame
db_host: 127.0.0.1:1
shmem_key: 0x111174a8
uldl_dir_fanout: 1024
host: {host}
min_sendwork_interval: 6
max_wus_to_send: 50
daily_result_quota: 500
disable_account_creation: 0
disable_account_creation_rpc: 0
account_creation_rpc_require_consent: 0
disable_web_account_creation: 0
enable_login_mustagree_termsofuse: 0
enable_privacy_by_default: 0
show_results: 1
cache_md5_info: 1
sched_debug_level: 3
fuh_debug_level: 3
one_result_per_user_per_wu: 0
send_result_abort: 1
dont_generate_upload_certificates: 1
ignore_upload_certificates: 1
enable_delete_account: 0
master_url: http://127.0.0.1:0/test/
download_url: http://127.0.0.1:0/test/download
upload_url: http://127.0.0.1:0/test_cgi/file_upload_handler
download_dir: {root}/download
upload_dir: {root}/upload
key_dir: {root}/keys/
app_dir: {root}/apps
log_dir: {root}/log_{host}
"""

_TASKS = """\
24 hours   antique_file_deleter             0 antique_file_deleter -d 2
24 hours   db_dump                          1 db_dump -d 2 --dump_spec ../db_dump_spec.xml
1 days     update_uotd                      0 run_in_ops ./update_uotd.php
1 hour     update_forum_activities          0 run_in_ops ./update_forum_activities.php
1 days     update_stats                     0 update_stats
24 hours   update_profile_pages             0 run_in_ops ./update_profile_pages.php
24 hours   team_import                      1 run_in_ops ./team_import.php
24 hours   notify                           0 run_in_ops ./notify.php
24 hours   badge_assign                     0 run_in_ops ./badge_assign.php
24 hours   delete_expired_tokens            0 run_in_ops ./delete_expired_tokens.php
24 hours   delete_expired_users_and_hosts   0 run_in_ops ./delete_expired_users_and_hosts.php
"""

DAEMONS = ("feeder", "transitioner", "file_deleter")


@cache
def cached_key(name: str) -> str:
    """Return a public key for each *name*, generated once: that takes up to a second."""
    return signing.public_key(generate())  # not signing.generate, which some tests replace


def _element(name: str, *lines: str) -> str:
    """Return the XML element *name* with these *lines* as its indented content."""
    inner = "".join(f"    {line}\n" for text in lines for line in text.splitlines())
    return f"<{name}>\n{inner}</{name}>\n"


def _options() -> Iterator[str]:
    for line in _OPTIONS.splitlines():
        name, _, value = line.partition(": ")
        yield f"<{name}>{value}</{name}>"


def _tasks() -> Iterator[str]:
    for line in _TASKS.splitlines():
        number, unit, output, disabled, command = line.split(maxsplit=4)
        yield _element(
            "task",
            f"<period>{number} {unit}</period>",
            f"<output>{output}.out</output>",
            f"<cmd>{command}</cmd>",
            f"<disabled>{disabled}</disabled>",
        )


_COMMENTS = (
    "<!-- this project is dear to somebody -->",
    "<!-- <daemon><cmd>not_this_one -app pyboinc</cmd></daemon> -->",
)

CONFIG = '<?xml version="1.0" ?>\n' + _element(
    "boinc",
    _COMMENTS[0],
    _element("config", *_options()),
    _element("tasks", *_tasks()),
    _element(
        "daemons",
        *(_element("daemon", f"<cmd>{name} -d 3 </cmd>") for name in DAEMONS),
        _COMMENTS[1],
    ),
)
"""The config.xml that `make_project` writes (BOINC 8.3, August 2026), plus two XML comments."""

ELEMENTS = {
    "user": "db_user",
    "database": "db_name",
    "server": "db_host",
    "fanout": "uldl_dir_fanout",
}
"""Maps the *login* keywords of :func:`make_project` to the elements of config.xml that they set."""

_PLATFORMS = [
    "windows_intelx86",
    "windows_x86_64",
    "windows_arm64",
    "i686-pc-linux-gnu",
    "x86_64-pc-linux-gnu",
    "powerpc-apple-darwin",
    "i686-apple-darwin",
    "x86_64-apple-darwin",
    "arm64-apple-darwin",
    "sparc-sun-solaris2.7",
    "sparc-sun-solaris",
    "sparc64-sun-solaris",
    "powerpc64-ps3-linux-gnu",
    "arm-android-linux-gnu",
    "aarch64-android-linux-gnu",
    "x86_64-android-linux-gnu",
    "x86-android-linux-gnu",
    "arm-unknown-linux-gnueabihf",
    "aarch64-unknown-linux-gnu",
    "anonymous",
]

PROJECT = _element(
    "boinc",
    *(
        _element(
            "platform", f"<name>{name}</name>", f"<user_friendly_name>{name}</user_friendly_name>"
        )
        for name in _PLATFORMS
    ),
)

# Like BOINC's programs, these two report what they add from project.xml and apps/, and always exit
# with 0.  They log their calls in the file `calls`, and the added versions in the file `database`.
XADD = """\
#!/bin/sh
echo xadd >> calls
grep -q "<app>" project.xml && echo "added app: (create_time, name) values (1, '{app}')"
exit 0
"""
UPDATE_VERSIONS = """\
#!/bin/sh
echo "update_versions $*" >> calls
confirm=true
[ "$1" = --noconfirm ] && confirm=false
touch database
for folder in apps/*/*/*; do
    grep -qx "$folder" database && continue
    $confirm && { read -r answer; [ "$answer" = y ] || exit 0; }
    echo "$folder" >> database
    echo "    App version added successfully; ID=1"
done
exit 0
"""
OLD_UPDATE_VERSIONS = UPDATE_VERSIONS.replace('[ "$1" = --noconfirm ] && confirm=false\n', "")

# Like BOINC's scripts under Python 3, bin/stop does not wait for the daemons to exit, and bin/start
# does not restart daemons that are running.
STOP = """\
#!/bin/sh
touch stop_sched stop_daemons
for file in pid_*/*.pid; do kill -HUP "$(cat "$file")"; done
exit 0
"""
START = """\
#!/bin/sh
echo start >> calls
rm -f stop_daemons stop_sched
exit 0
"""

PROGRAMS = (
    "script_assimilator",
    "script_validator",
    "sample_trivial_validator",
    "sample_bitwise_validator",
    "create_work",
    "cancel_jobs",
)


_FOLDERS = {
    **dict.fromkeys(("apps", "bin", "cgi-bin", "download", "keys", "templates"), 0o755),
    "html": 0o755,
    "html/ops": 0o755,
    "upload": 0o2770,
    "log_{host}": 0o2770,
}
"""The directories that `make_project` makes, with their modes; the web server writes into some."""


def boinc_host_name() -> str:
    """Return this computer's name in the form that BOINC uses in config.xml."""
    return socket.gethostname().partition(".")[0]


def config_of(root: Path, config: str = CONFIG, **login: object) -> str:
    """Return the config.xml for a project in *root*.

    *login* sets values by the keys of :data:`ELEMENTS`.  By default, the database is unreachable.
    """
    for name, value in login.items():
        config = re.sub(rf"(?<=<{ELEMENTS[name]}>)[^<]*", str(value), config)
    return config.format(root=root, host=boinc_host_name())


def make_project(root: Path, config: str = CONFIG, **login: object) -> Path:
    """Create a project's directory at *root*, like BOINC's tool of the same name.

    The file modes are those that result from Debian's default umask, 022.
    """
    for name, mode in _FOLDERS.items():
        (root / name.format(host=boinc_host_name())).mkdir(parents=True)
        (root / name.format(host=boinc_host_name())).chmod(mode)
    (root / "config.xml").write_text(config_of(root, config, **login))
    (root / "project.xml").write_text(PROJECT)
    for name in ("code_sign_private", "code_sign_public", "upload_private", "upload_public"):
        (root / "keys" / name).write_text("a key\n")
    programs = dict.fromkeys(PROGRAMS, "#!/bin/sh\n")
    programs |= {"xadd": XADD.format(app="pyboinc"), "update_versions": UPDATE_VERSIONS}
    programs |= {"start": START, "stop": STOP}
    for name, text in programs.items():
        put_program(root / "bin" / name, text)
    for path in (path for path in root.rglob("*") if path.is_file()):
        path.chmod(0o755 if path.parent.name == "bin" else 0o644)
    return root


def start_project(root: Path) -> Path:
    """Create the directories that `bin/start` creates on its first run."""
    for name in ("log", "pid", "tmp"):
        (root / f"{name}_{boinc_host_name()}").mkdir(exist_ok=True)
    return root


def put_program(path: Path, text: str) -> None:
    """Write an executable file."""
    path.write_text(text)
    path.chmod(0o755)


def make_versions(place: Path, *versions: str, app: str = "pyboinc") -> Path:
    """Lay out app versions as `pyboinc build` does; each is VERSION/PLATFORM."""
    for version in versions or ("1.0/x86_64-pc-linux-gnu",):
        folder = place / "apps" / app / version
        folder.mkdir(parents=True)
        put_program(folder / f"pyboinc_{version.replace('/', '_')}", f"\x00\x7f{version}")
        (folder / "version.xml").write_text("<version/>\n")
    return place


def snapshot_tree(root: Path) -> dict[str, tuple[int, bytes]]:
    """Return the mode and the bytes of every file and directory under *root*, by relative path."""
    return {
        str(path.relative_to(root)): (
            path.lstat().st_mode,
            path.read_bytes() if path.is_file() else b"",
        )
        for path in sorted(root.rglob("*"))
    }


def copy_contents(
    files: Mapping[str, tuple[int, bytes]], root: Path, changes: Mapping[str, str]
) -> None:
    """Recreate *files*, a result of :func:`snapshot_tree`, in *root*.

    *changes* maps strings in the files to their replacements.
    """
    for name, (mode, data) in files.items():
        path = root / name
        if stat.S_ISDIR(mode):
            path.mkdir(parents=True)
        else:
            for old, new in changes.items():
                data = data.replace(old.encode(), new.encode())
            path.write_bytes(data)
        path.chmod(mode)
