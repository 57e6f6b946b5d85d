"""Imitates three programs in a BOINC project's ``bin/``, including the ways in which they fail.

    python tools.py create_work|xadd|update_versions PROJECT_DIR ARGUMENT...

``xadd`` adds apps and platforms to the database, and ``update_versions`` adds app versions.
``create_work`` creates jobs, and has these quirks of the original:

* If the output template is missing, it prints an error and creates nothing, but exits with 0.
* With ``--stdin``, it creates rows in INSERTs of about a megabyte.  If one name already exists, the
  whole INSERT fails, and the exit status is 1.
* A line may have at most 4,095 characters and 100 words.
* Nothing is escaped, so a quote in a line breaks the INSERT.  The error message then contains the
  whole SQL statement.
"""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from hashlib import md5
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pymysql

from pyboinc.server.scheduler.files.keys import load_or_make_key

LARGEST_INSERT = 1_000_000
_COLUMNS = (
    "create_time, appid, name, xml_doc, batch, rsc_fpops_est, rsc_fpops_bound, rsc_memory_bound, "
    "rsc_disk_bound, need_validate, canonical_resultid, canonical_credit, transition_time, "
    "delay_bound, error_mask, file_delete_state, assimilate_state, min_quorum, target_nresults, "
    "max_error_results, max_total_results, max_success_results, result_template_file, priority"
)
_DEFAULTS = {
    "rsc_fpops_est": "3.6e12",
    "rsc_fpops_bound": "8.64e13",
    "rsc_memory_bound": "5e8",
    "rsc_disk_bound": "1e9",
    "delay_bound": "604800",
    "min_quorum": "1",
    "target_nresults": "1",
    "max_error_results": "1",
    "max_total_results": "1",
    "max_success_results": "1",
}


class Refused(Exception):
    """Makes the program print this message and exit with status 1."""


def read_config(root: Path) -> dict[str, str]:
    """Return the values in a project's config.xml."""
    config = ElementTree.parse(root / "config.xml").find("config")
    assert config is not None
    return {element.tag: element.text or "" for element in config}


def connect(config: dict[str, str]) -> pymysql.Connection[Any]:
    """Return a connection to a project's database."""
    return pymysql.connect(
        unix_socket=config["db_host"],
        user=config["db_user"],
        password=config["db_passwd"].encode(),  # as a C program sends it
        database=config["db_name"],
        autocommit=True,
        ssl_disabled=True,
    )


def hierarchy(root: str, fanout: int, name: str) -> str:
    """Return the path of the file *name* in the download or upload directory *root*.

    A hash of the name selects one of *fanout* subdirectories.
    """
    number = int(md5(name.encode()).hexdigest()[1:8], 16)
    return f"{root}/{number % fanout:x}/{name}"


class CreateWork:
    """One run of create_work."""

    def __init__(self, root: Path, arguments: Sequence[str]) -> None:
        self.root = root
        self.config = read_config(root)
        self.fanout = int(self.config["uldl_dir_fanout"])
        self.options, self.files = _parse_options(arguments)
        self._shared: dict[str, str] = {}
        self._templates: dict[str, tuple[str, int, str, dict[str, str]]] = {}

    def run(self, lines: Iterable[str]) -> tuple[int, str]:
        """Create the jobs; return the exit status and the text for stderr."""
        output = self.options.get("result_template", f"templates/{self.options['appname']}_out")
        try:
            with connect(self.config) as database:
                self.app = self._find_app_id(database)
                if not (self.root / output).is_file():
                    return 0, f"create_work: can't read result template {output}\n"
                self.output = output
                for part in self._split_into_inserts(lines):
                    _insert(database, part)
        except Refused as refusal:
            return 1, f"{refusal}\n"
        return 0, ""

    def _find_app_id(self, database: pymysql.Connection[Any]) -> int:
        with database.cursor() as cursor:
            cursor.execute("select id from app where name=%s", (self.options["appname"],))
            row = cursor.fetchone()
        if row is None:
            raise Refused("create_work: app not found")
        return int(row[0])

    def _split_into_inserts(self, lines: Iterable[str]) -> Iterator[list[str]]:
        if "stdin" not in self.options:
            lines = [f"--wu_name {self.options['wu_name']} {' '.join(self.files)}"]
        part: list[str] = []
        size = 0
        for line in lines:
            words = line.split() if '"' not in line else _split_words(line)
            if len(line) >= 4096 or len(words) > 100:
                raise Refused("create_work: a line is too long")  # the original cuts it off
            options, files = _parse_options(words)
            part.append(self._row_sql({**self.options, **options}, files))
            size += len(part[-1])
            if size > LARGEST_INSERT:
                yield part
                part = []
                size = 0
        if part:
            yield part

    def _row_sql(self, options: dict[str, str], files: list[str]) -> str:
        name = options.get("wu_name", "")
        _text, file_count, infos, columns = self._template(
            options.get("wu_template", f"templates/{options['appname']}_in")
        )
        if len(files) != file_count:
            raise Refused(
                f"create_work: {len(files)} infiles for {name}, the template has {file_count}"
            )
        for index, file in enumerate(files):
            info = self._shared.get(file) or self._file_info_xml(file)
            if not index:
                self._shared[file] = info  # the slave's archive, the same for most jobs
            infos = infos.replace(f"@INFO{index}@", info).replace(f"@NAME{index}@", file)
        xml = infos.replace("@COMMAND@", options.get("command_line", ""))
        row = {**columns, "priority": options.get("priority", "0")}
        now = int(time.time())
        return (
            f"({now}, {self.app}, '{name}', '{xml}', {options.get('batch', 0)}, "
            f"{row['rsc_fpops_est']}, {row['rsc_fpops_bound']}, {row['rsc_memory_bound']}, "
            f"{row['rsc_disk_bound']}, 0, 0, 0, {now}, {row['delay_bound']}, 0, 0, 0, "
            f"{row['min_quorum']}, {row['target_nresults']}, {row['max_error_results']}, "
            f"{row['max_total_results']}, {row['max_success_results']}, '{self.output}', "
            f"{row['priority']})"
        )

    def _template(self, name: str) -> tuple[str, int, str, dict[str, str]]:
        """Return an input template's text, its file count, a job's XML, and its column values."""
        template = self._templates.get(name)
        if template is None:
            try:
                text = (self.root / name).read_text()
            except OSError:
                raise Refused(f"create_work: can't open input template {name}") from None
            infos = re.findall(r"<file_info>(.*?)</file_info>", text, re.DOTALL)
            body = re.search(r"<workunit>(.*)</workunit>", text, re.DOTALL)
            assert body is not None
            refs = re.findall(r"<open_name>(.*?)</open_name>", body[1])
            columns = {
                column: (
                    match[1]
                    if (match := re.search(f"<{column}>(.*?)</{column}>", body[1]))
                    else default
                )
                for column, default in _DEFAULTS.items()
            }
            xml = "".join(
                f"<file_info>\n{_flags_xml(info)}@INFO{index}@</file_info>\n"
                for index, info in enumerate(infos)
            )
            xml += "<workunit>\n<command_line>\n@COMMAND@\n</command_line>\n" + "".join(
                f"<file_ref>\n    <file_name>@NAME{index}@</file_name>\n"
                f"    <open_name>{ref}</open_name>\n</file_ref>\n"
                for index, ref in enumerate(refs)
            )
            template = self._templates[name] = text, len(infos), f"{xml}</workunit>", columns
        return template

    def _file_info_xml(self, file: str) -> str:
        path = hierarchy(self.config["download_dir"], self.fanout, file)
        try:
            descriptor = os.open(f"{path}.md5", os.O_RDONLY)
            cksum, size = os.read(descriptor, 100).decode().split()
            os.close(descriptor)
            if os.stat(f"{path}.md5").st_mtime < os.stat(path).st_mtime:
                raise ValueError(file)
        except OSError, ValueError:
            try:
                data = Path(path).read_bytes()
            except OSError:
                raise Refused(f"process_input_template: md5_file {file}: open() failed") from None
            cksum = md5(data).hexdigest()
            size = str(len(data))
        url = hierarchy(self.config["download_url"], self.fanout, file)
        return (
            f"    <name>{file}</name>\n    <url>{url}</url>\n"
            f"    <md5_cksum>{cksum}</md5_cksum>\n    <nbytes>{size}</nbytes>\n"
        )


def _split_words(line: str) -> list[str]:
    """Split a line in which double quotes group words."""
    return [quoted or plain for quoted, plain in re.findall(r'"([^"]*)"|(\S+)', line)]


def _flags_xml(info: str) -> str:
    flags = re.findall(r"<(?!number)(\w+)(/>|>.*?</\1>)", info)
    return "".join(f"    <{name}{rest}\n" for name, rest in flags)


def _parse_options(words: Sequence[str]) -> tuple[dict[str, str], list[str]]:
    options: dict[str, str] = {}
    files: list[str] = []
    rest = iter(words)
    for word in rest:
        if word in ("--stdin", "--verbose", "--continue_on_error"):
            options[word[2:]] = ""
        elif word.startswith("--"):
            value = next(rest, None)
            if value is None:
                raise Refused(f"create_work: bad argument {word!r}")
            options[word[2:]] = value
        else:
            files.append(word)
    return options, files


def _insert(database: pymysql.Connection[Any], part: list[str]) -> None:
    query = f"insert into workunit ({_COLUMNS}) values {', '.join(part)}"
    message = ""
    try:
        database.query(query)
    except pymysql.MySQLError as error:
        message = str(error.args[-1])
    if message:  # raise outside the except block: a chained error would keep the connection alive
        raise Refused(f"Database error: {message}\nquery={query}")


def xadd(root: Path) -> str:
    """Add the platforms and apps of project.xml to the database; return the program's output."""
    message = ""
    with connect(read_config(root)) as database, database.cursor() as cursor:
        for table in ("platform", "app"):
            for element in ElementTree.parse(root / "project.xml").iterfind(table):
                name = element.findtext("name")
                if not cursor.execute(f"select id from {table} where name=%s", (name,)):
                    columns = "create_time, name" if table == "app" else "name"
                    values = "0, %s" if table == "app" else "%s"
                    cursor.execute(f"insert into {table} ({columns}) values ({values})", (name,))
                    message += f"added {table}: {name}\n"
    return message


def update_versions(root: Path) -> str:
    """Add the app versions in apps/ to the database; return the program's output."""
    message = ""
    with connect(read_config(root)) as database, database.cursor() as cursor:
        for folder in sorted(root.glob("apps/*/*/*")):
            app, version, platform = folder.relative_to(root / "apps").parts
            platform, _, plan_class = platform.partition("__")
            major, minor = map(int, version.split("."))
            number = 100 * major + minor
            cursor.execute(
                "select 1 from app_version v join app a on a.id=v.appid join platform p on "
                "p.id=v.platformid where v.version_num=%s and a.name=%s and p.name=%s "
                "and v.plan_class=%s",
                (number, app, platform, plan_class),
            )
            if cursor.fetchone():
                continue
            try:
                files = "".join(_publish_file(root, path) for path in sorted(folder.iterdir()))
            except Refused as refusal:
                return f"{message}{refusal}\n"
            cursor.execute(
                "insert into app_version (appid, version_num, platformid, plan_class, xml_doc) "
                "select a.id, %s, p.id, %s, %s from app a, platform p where a.name=%s "
                "and p.name=%s",
                (number, plan_class, files, app, platform),
            )
            message += f"    App version added successfully; ID={cursor.lastrowid}\n"
    return message


def _publish_file(root: Path, path: Path) -> str:
    """Copy an app version's file to download/; return its XML element, with BOINC's signature."""
    if path.name == "version.xml":
        return ""
    offered = root / "download" / path.name
    data = path.read_bytes()
    if offered.exists() and offered.read_bytes() != data:
        raise Refused(f"Error: files {path} and {offered} differ.\nBOINC files are immutable.")
    offered.write_bytes(data)
    private = root / "keys/code_sign_private"
    key = load_or_make_key(private) if private.stat().st_size > 100 else None
    signature = f"<file_signature>\n{key.sign(data)}</file_signature>\n" if key else ""
    return f"<file_info>\n    <name>{path.name}</name>\n{signature}</file_info>\n"


PROGRAMS = ("create_work", "xadd", "update_versions")


def run(name: str, root: Path, arguments: Sequence[str], lines: Iterable[str]) -> tuple[int, str]:
    """Run the program *name*; return its exit status and the text for stderr."""
    if name in ("xadd", "update_versions"):
        return 0, xadd(root) if name == "xadd" else update_versions(root)
    try:
        return CreateWork(root, arguments).run(lines)
    except Refused as refusal:
        return 1, f"{refusal}\n"


if __name__ == "__main__":
    status, message = run(sys.argv[1], Path(sys.argv[2]), sys.argv[3:], sys.stdin)
    sys.stderr.write(message)
    sys.exit(status)
