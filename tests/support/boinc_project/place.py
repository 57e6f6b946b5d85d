"""Creates a stand-in BOINC project: its directory, its database, and the programs in its bin/.

Those programs are thin clients.  To avoid importing modules at each call, they pass their arguments
through a socket to the test's process, which runs the code in ``tools.py``.
"""

from __future__ import annotations

import itertools
import marshal
import os
import re
import secrets
import socket
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import pymysql
from sweep.shared import memory

from boinc_project import mariadb, schema, tools
from boinc_project.project_directory import (
    boinc_host_name,
    copy_contents,
    make_project,
    snapshot_tree,
)
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.setup.owned_project import OwnedProject
from pyboinc.backends.boinc.setup.setup_planner import SetupPlanner, SetupRequest
from pyboinc.shipping.app_versions import AppVersion, version_xml, write_version
from pyboinc.shipping.archive import signing

FANOUT = 16
"""The number of download subdirectories; not BOINC's default, so that config.xml must be read."""

PASSWORD = "open sesame"
"""The database's password, which must never appear in any output."""

_PROGRAM = """\
#!{python} -IS
import marshal, os, socket, sys
root = {root!r}
try:
    server = socket.socket(socket.AF_UNIX)
    server.connect({socket!r})
except OSError:
    os.execv({python!r}, [{python!r}, {tools!r}, {name!r}, root, *sys.argv[1:]])
told = marshal.dumps([{name!r}, sys.argv[1:]])
server.sendall(b"%10d" % len(told) + told)
while "--stdin" in sys.argv and (data := os.read(0, 1 << 16)):
    server.sendall(data)
server.shutdown(socket.SHUT_WR)
said = server.makefile("rb").read()
sys.stderr.write(said[3:].decode())
sys.exit(int(said[:3]))
"""
_project_numbers = itertools.count(1)
_open_projects: dict[Path, StandIn] = {}


@cache
def private_key() -> Any:
    """Return the project's private key.  It is generated only once, because that is slow."""
    return signing.generate()


class StandIn:
    """A stand-in BOINC project in the directory *root*, with its own database.

    If *prepared* is true, `pyboinc setup` has been run on it, and two users have registered.
    Otherwise it is as BOINC's `make_project` leaves it.
    """

    def __init__(self, root: Path, prepared: bool = True) -> None:
        self.root = root
        self.pyboinc_folder = root / "pyboinc"  # the directory for PyBOINC's own files
        self.name = (
            f"test_{os.getpid()}_{next(_project_numbers)}_{secrets.token_hex(3)}"  # of the database
        )
        self.daemon_directory = root / f"tmp_{boinc_host_name()}"
        self.key = root / "key.pem"
        self._make_database()
        if prepared:
            self._copy(_template())
        else:
            login = {"user": self.name, "database": self.name, "server": mariadb.socket()}
            make_project(root, **login, fanout=FANOUT)
            signing.save(private_key(), self.key)
        self._program_server = _ProgramServer(self.root)
        for name in tools.PROGRAMS:
            self.put_program(name)

    def _copy(self, template: _Template) -> None:
        changes = {str(template.root): str(self.root), template.name: self.name}
        copy_contents(template.files, self.root, changes)
        with closing(self.connect()) as database, database.cursor() as cursor:
            for table, rows in template.rows.items():
                placeholders = ", ".join(["%s"] * len(rows[0]))
                cursor.executemany(f"insert into {table} values ({placeholders})", rows)

    def set_up(self, **options: Any) -> None:
        """Do what `pyboinc setup` does; *options* are the fields of :class:`SetupRequest`."""
        project = OwnedProject(self.root, "pyboinc")
        for step in SetupPlanner(project, SetupRequest(**options)).make_plan().steps:
            step.do(self.root)

    def add_app_version(self) -> None:
        """Register an app version for Linux, so that masters do not warn that there is none."""
        self.execute(
            "insert into app_version (appid, version_num, platformid, plan_class) "
            "select a.id, 100, p.id, '' from app a, platform p where p.name='x86_64-pc-linux-gnu'"
        )

    def install_app_version(self, number: str = "1.0", is_released: bool = False) -> None:
        """Add an empty app version for Linux with `pyboinc setup`.

        With *is_released*, it is from a release that had no large files, outputs, cores or GPUs.
        """
        key = (self.pyboinc_folder / "public_key").read_text()
        version = AppVersion("pyboinc", number, "x86_64-pc-linux-gnu", key)
        main = f"{version.name}_python3"
        xml = version_xml(version, main)
        if is_released:
            xml = re.sub(b".*It supports .*\n", b"", xml)
        with tempfile.TemporaryDirectory() as built:
            write_version(version, Path(built), {main: b"", "version.xml": xml})
            self.set_up(apps=Path(built))

    @property
    def validator(self) -> str | None:
        """The name of the validator in config.xml: "trivial", "bitwise" or "script"."""
        return Project(self.root, "pyboinc").read_validator_name()

    @classmethod
    def get_or_create(cls, root: Path) -> StandIn:
        """Return the project in *root*, creating it on the first call."""
        if root not in _open_projects:
            _open_projects[root] = cls(root)
        return _open_projects[root]

    @staticmethod
    def close_all() -> None:
        """Close all projects that :meth:`get_or_create` has created."""
        while _open_projects:
            _open_projects.popitem()[1].close()

    def set_database_host(self, host: str) -> None:
        """Set the database's address in config.xml."""
        path = self.root / "config.xml"
        path.write_text(re.sub("(?<=<db_host>)[^<]*", host, path.read_text()))

    def put_program(self, name: str, alone: bool = False) -> None:
        """Install the program *name* in bin/, as a client that has this process do the work.

        With *alone*, the program instead runs ``tools.py`` in its own interpreter.
        """
        path = self.root / "bin" / name
        path.write_text(
            _PROGRAM.format(
                python=sys.executable,
                root=str(self.root),
                socket="" if alone else self._program_server.address,
                tools=str(Path(tools.__file__)),
                name=name,
            )
        )
        path.chmod(0o755)

    def _make_database(self) -> None:
        with closing(mariadb.connect()) as server, server.cursor() as cursor:
            cursor.execute(f"create database {self.name}")
            cursor.execute(f"create user {self.name}@localhost identified by '{PASSWORD}'")
            cursor.execute(f"grant all on {self.name}.* to {self.name}@localhost")
        with closing(self.connect()) as database, database.cursor() as cursor:
            for statement in schema.statements():
                cursor.execute(statement)

    def connect(self) -> pymysql.Connection[Any]:
        """Return a connection to the project's database."""
        return mariadb.connect(self.name)

    def select(self, query: str, *values: object) -> list[tuple[Any, ...]]:
        """Run *query* on the project's database, and return its rows."""
        with closing(self.connect()) as database, database.cursor() as cursor:
            cursor.execute(query, values or None)
            return list(cursor.fetchall())

    def execute(self, query: str, *values: object) -> None:
        """Change the project's database, as an administrator might."""
        with closing(self.connect()) as database, database.cursor() as cursor:
            cursor.execute(query, values or None)

    def workunits(self) -> list[str]:
        """Return the names of all workunits, in order of creation."""
        return [str(name) for (name,) in self.select("select name from workunit order by id")]

    def batch(self) -> dict[str, Any]:
        """Return the database row of the newest batch."""
        database = mariadb.connect(self.name, cursorclass=pymysql.cursors.DictCursor)
        with closing(database), database.cursor() as cursor:
            cursor.execute("select * from batch order by id desc limit 1")
            row: Any = cursor.fetchone()
            return dict(row)

    def downloads(self) -> set[str]:
        """Return the names of all files in the download directory and its subdirectories."""
        return {path.name for path in (self.root / "download").rglob("*") if path.is_file()}

    def close(self) -> None:
        """Drop the database.  The directory is left for pytest to remove."""
        self._program_server.close()
        with suppress(OSError), closing(mariadb.connect()) as server, server.cursor() as cursor:
            cursor.execute(f"drop database if exists {self.name}")
            cursor.execute(f"drop user if exists {self.name}@localhost")


class _Template(NamedTuple):
    """The files and rows of a prepared project.  Copying them is much faster than running setup."""

    root: Path
    name: str
    files: dict[str, tuple[int, bytes]]
    rows: dict[str, list[tuple[Any, ...]]]


@cache
def _template() -> _Template:
    with tempfile.TemporaryDirectory(dir=memory()) as workdir:
        project = StandIn(Path(workdir) / "project", prepared=False)
        with closing(project):
            key = project.root / "key.pub"
            key.write_text(signing.public_key(private_key()))
            project.set_up(public_key=key)
            rows = {
                table: project.select(f"select * from {table}") for table in ("app", "platform")
            }
        rows["user"] = [
            (3, 0, "ada@example.org", "ada", "key 3", "hash 3", ""),
            (4, 0, "bob@example.org", "bob", "key 4", "hash 4", ""),
        ]
        return _Template(project.root, project.name, snapshot_tree(project.root), rows)


class _ProgramServer:
    """Runs the project's programs in threads of this process, where their modules are loaded."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self.address = f"/tmp/pyboinc-tools-{os.getpid()}-{secrets.token_hex(4)}"
        self._server = socket.socket(socket.AF_UNIX)
        self._server.bind(self.address)
        self._server.listen(32)
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            try:
                connection, _ = self._server.accept()
            except OSError:
                return
            threading.Thread(target=self._run, args=[connection], daemon=True).start()

    def _run(self, connection: socket.socket) -> None:
        with connection, suppress(OSError), connection.makefile("rb") as file:
            name, arguments = marshal.loads(file.read(int(file.read(10))))
            try:
                status, stderr = tools.run(name, self._root, arguments, _lines(file))
            except Exception as error:  # noqa: BLE001  # any error makes the program fail
                status = 1
                stderr = f"{error!r}\n"
            connection.sendall(b"%3d" % status + stderr.encode())

    def close(self) -> None:
        with suppress(OSError):
            self._server.shutdown(socket.SHUT_RDWR)
        self._server.close()
        os.unlink(self.address)


def _lines(file: Any) -> Iterator[str]:
    for line in file:
        yield line.decode()


def input_files(xml: str) -> list[tuple[str, bool]]:
    """Return the input files in a workunit's XML, as (name, whether BOINC must not delete it)."""
    infos = re.findall(r"<file_info>(.*?)</file_info>", xml, re.DOTALL)
    return [(re.findall(r"<name>(.*?)</name>", info)[0], "<no_delete/>" in info) for info in infos]
