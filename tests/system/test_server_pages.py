"""Follows the guides to ``pyboinc serve`` and to a lab, with a real server.

The pages show an address on a network, and placeholders for keys.  Here the server listens on
127.0.0.1 and a free port, and a placeholder stands for the value that was last printed there.
Sessions that need a real BOINC client take minutes, so only the sweep runs them.
``PYTHONPATH=tests/support python tests/system/test_server_pages.py [PAGE...]`` writes the current
output into the pages.
"""

from __future__ import annotations

import difflib
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from job_hosts import pythons
from job_hosts.clients import until
from job_hosts.computers import TIMEOUT
from runs import other_processes
from runs.doc_sessions import (
    blocks,
    environment_with_tools,
    masked,
    name_of,
    run_session,
    section,
    shortened,
)
from source import ROOT

from pyboinc.server.serve.client_supervisor import Client

Pages = dict[tuple[str, str], tuple[str, int]]
"""The guides to follow in this order: each a page and a heading, or "" for the whole page, with its
reader and its number of sessions."""

SERVE = {("serve.md", ""): ("ada", 3)}
LAB = {
    ("lab.md", "## Start a lab"): ("ada", 3),
    ("lab_members.md", ""): ("ann", 3),
    ("lab.md", "## Look after the lab"): ("ada", 5),
}

_NEEDS_CLIENT = re.compile(r"^\$ (boinccmd|python .* --(lab|fresh)|pyboinc lab (status|remove))")

_LISTENS_AT = "0.0.0.0:8080"
_REACHED_AT = "192.168.1.20:8080"

_LAST_WORDS = {
    "$ pyboinc serve ": "jobs wait for such clients",
    "$ pyboinc lab serve ": "    pyboinc lab keys",
}
"""The commands that start a server, each with a part of the last line that it prints at first."""

_PLACEHOLDERS = {
    "PASSWORD": r"(?<= office )[0-9a-f]{32}",
    "ADMIN_KEY": r"(?<=your key: )[\w-]{20,}",
    "KEY": r"(?<=/ )[\w-]{20,}",
    "pyboinc_1a2b3c4d": r"pyboinc_[0-9a-f]{8}",
    "ann/1a2b3c4d": r"ann/[0-9a-f]{8}",
}
"""What the pages show in place of a random value, each with a pattern for that value."""

_MORE_MASKS = [
    (r"process \d+", "process N"),
    (r"[\d.,]+ \w?B free", "SIZE free"),
    (r"\d+ of \d+ handled: \d+ done", "N of N handled: N done"),  # a pool chooses its jobs' sizes
    (r"(0 of 4) +[\d.,]+ \w?B", r"\1 MEMORY"),
    (r"finished +\d+ done", "finished N done"),
    (r"^(ann +0 +0) .*", r"\1 TIME"),
    (r"(just now|\d+ \w+ ago) .* no job", "CONTACT SYSTEM no job"),
    (r" +", " "),
]
"""Patterns for varying text that ``doc_sessions.masked`` leaves, each with its replacement."""

_ABOUT_THIS_TEST = re.compile(
    r"pyboinc: a client that runs as another user.*\n|; its local preferences override .*"
    r"|pyboinc: BOINC clients on other computers cannot reach that address.*\n"
)
"""Matches remarks on the test's Python, its client's preferences and its loopback address."""

_AT_REST = re.compile(r".*#\d+ +idle +0 of .*no job is waiting.*", re.DOTALL)
"""Matches the status of a lab whose computer has asked for work, and has nothing left to do."""

_CLIENT_FILES = {
    "cc_config.xml": """<cc_config><options>
<dont_contact_ref_site>1</dont_contact_ref_site>
<no_info_fetch>1</no_info_fetch>
<no_gpus>1</no_gpus>
<dont_use_vbox>1</dont_use_vbox>
{docker}<skip_cpu_benchmarks>1</skip_cpu_benchmarks>
<device_name>office-3</device_name>
<ncpus>4</ncpus>
</options></cc_config>
""",
    "global_prefs_override.xml": """<global_preferences>
<run_on_batteries>1</run_on_batteries>
<run_if_user_active>1</run_if_user_active>
<suspend_cpu_usage>0</suspend_cpu_usage>
<disk_min_free_gb>0.01</disk_min_free_gb>
<disk_max_used_pct>100</disk_max_used_pct>
</global_preferences>
""",
}
"""Make the client talk only to the server, and work although this computer is busy."""


class Office:
    """A server and one BOINC client, with the readers' home directories in *root*."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._environment = environment_with_tools(root)
        self._environment.pop("XDG_CONFIG_HOME", None)
        self._environment["UV_PYTHON_INSTALL_MIRROR"] = str(root / "mirror")
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self._address = f"127.0.0.1:{probe.getsockname()[1]}"
        self._values = {_LISTENS_AT: self._address, _REACHED_AT: self._address}
        self._running = ExitStack()

    def run(self, session: str, reader: str) -> str:
        """Run *session* as *reader*, and return it with its output, as a page would show it."""
        if "$ pyboinc lab serve " in session:
            pythons.mirror(self._root / "mirror")
        elif "$ boinccmd " in session:
            self._start_client()
        elif "$ pyboinc lab status " in session:  # repeated until the client has reported
            return self._as_shown(until(lambda: _AT_REST.match(self._shell(session, reader)))[0])
        last_words = [words for start, words in _LAST_WORDS.items() if session.startswith(start)]
        if last_words:
            printed = self._start_server(session, reader, *last_words)
        else:
            printed = self._shell(session, reader)
        return self._as_shown(printed)

    def directory_of(self, reader: str) -> Path:
        directory = self._root / reader / "primes"
        directory.mkdir(parents=True, exist_ok=True)
        return directory

    def close(self) -> None:
        """End the client, the server and a lab's standby process."""
        self._running.close()

    def _environment_of(self, reader: str) -> dict[str, str]:
        return {**self._environment, "HOME": str(self._root / reader)}

    def _as_typed(self, text: str) -> str:
        for placeholder, value in self._values.items():
            text = re.sub(rf"\b{re.escape(placeholder)}\b", value, text)
        return text

    def _as_shown(self, text: str) -> str:
        for placeholder, pattern in _PLACEHOLDERS.items():
            if found := re.search(pattern, text):
                self._values[placeholder] = found[0]
                text = text.replace(found[0], placeholder)
        text = text.replace(f"--serve {self._address}", f"--serve {_LISTENS_AT}")
        text = text.replace(self._address, _REACHED_AT).replace(str(self._root), "/home")
        return _ABOUT_THIS_TEST.sub("", text)

    def _shell(self, session: str, reader: str) -> str:
        typed = self._as_typed(session)
        return run_session(typed, self.directory_of(reader), self._environment_of(reader))

    def _start_server(self, session: str, reader: str, last_words: str) -> str:
        """Start the server of *session*, and return what it prints up to *last_words*."""
        typed = self._as_typed(session).partition("\n")[0]
        assert f"--serve {self._address}" in typed
        server = subprocess.Popen(
            ["bash", "-c", f"exec {typed.removeprefix('$ ')}"],
            cwd=self.directory_of(reader),
            env=self._environment_of(reader),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self._running.callback(_stop_server, server)
        printed = f"{typed}\n"
        for line in server.stdout:
            printed += line
            if last_words in line:
                return printed
        raise AssertionError(f"the server has ended:\n{printed}")

    def _start_client(self) -> None:
        """Start a client that is not attached, and make ``boinccmd`` talk to that one."""
        client = Client(self._root / "client", "boinc")
        client.directory.mkdir()
        version = re.findall(r"\d+", subprocess.check_output(["boinc", "--version"], text=True))
        knows_docker = tuple(map(int, version[:2])) >= (8, 2)  # older ones warn of the option
        docker = "<dont_use_docker>1</dont_use_docker>\n" if knows_docker else ""
        for name, text in _CLIENT_FILES.items():
            (client.directory / name).write_text(text.format(docker=docker))
        client.start()
        self._running.callback(client.process.wait, TIMEOUT)
        self._running.callback(client.process.terminate)
        port = (client.directory / "port").read_text().strip()
        boinccmd = self._root / "tools/boinccmd"
        boinccmd.write_text(  # it reads the client's password from its working directory
            f'#!/bin/sh\ncd "{client.directory}" && '
            f'exec "{shutil.which("boinccmd")}" --host 127.0.0.1:{port} "$@"\n'
        )
        boinccmd.chmod(0o755)
        ask = [boinccmd, "--get_cc_status"]
        until(lambda: subprocess.run(ask, capture_output=True, check=False).returncode == 0)


def _stop_server(server: subprocess.Popen[str]) -> None:
    """Stop *server*, and the standby process that a lab names when it stops."""
    server.terminate()
    printed, _ = server.communicate(timeout=TIMEOUT)
    for pid in map(int, re.findall(r"to free its port now: kill (\d+)", printed)):
        os.kill(pid, signal.SIGTERM)
        assert other_processes.ends_within(pid, TIMEOUT)


def sessions(pages: Pages, root: Path, *, real_clients: bool) -> Iterator[tuple[str, str, str]]:
    """Follow *pages*; yield each session's page, its text there, and its text as it ran.

    The sessions that need a BOINC client are left out unless *real_clients* is true.
    """
    example = section((ROOT / "docs/pools.md").read_text(), "## Use all your cores")
    _, script = blocks(example)[0]  # the pages refer to it
    with closing(Office(root)) as office:
        for (page, heading), (reader, _) in pages.items():
            text = (ROOT / "docs" / page).read_text()
            (office.directory_of(reader) / name_of(script)).write_text(script)
            for language, content in blocks(section(text, heading) if heading else text):
                if language == "console" and (real_clients or not _NEEDS_CLIENT.match(content)):
                    yield page, content, abridged(office.run(content, reader), content)


def abridged(printed: str, shown: str) -> str:
    """Return *printed* without the lines for which *shown* has ``...``.

    A line that differs from the page's only in what varies is replaced with the page's.
    """
    known = {tuple(normalize(line)): line for line in shown.splitlines()}
    lines = (known.get(tuple(normalize(line)), line) for line in printed.splitlines())
    return shortened("\n".join(lines), shown)


def normalize(output: str) -> list[str]:
    """Return the lines of *output*, with everything that varies between runs masked."""
    lines = masked(output)
    for pattern, word in _MORE_MASKS:
        lines = [re.sub(pattern, word, line) for line in lines]
    return lines


def check(pages: Pages, root: Path, *, real_clients: bool = False) -> int:
    """Assert that each session prints what its page shows; return how many were left out."""
    ran = list(sessions(pages, root, real_clients=real_clients))
    for page, shown, actual in ran:
        difference = list(difflib.unified_diff(normalize(shown), normalize(actual), page, "run"))
        assert not difference, "\n".join([*difference, "", "It printed:", actual])
    return sum(count for _, count in pages.values()) - len(ran)


@pytest.mark.parametrize(("pages", "left_out"), [(SERVE, 2), (LAB, 5)], ids=["serve", "lab"])
def test_guides_print_what_they_show(pages: Pages, left_out: int, on_disk: Path) -> None:
    assert check(pages, on_disk) == left_out


@pytest.mark.xdist_group("boinc")
@pytest.mark.parametrize("pages", [SERVE, LAB], ids=["serve", "lab"])
def test_guides_work_on_real_clients(pages: Pages, on_disk: Path) -> None:
    assert check(pages, on_disk, real_clients=True) == 0


if __name__ == "__main__":
    chosen = {Path(name).name for name in sys.argv[1:]} or {page for page, _ in SERVE | LAB}
    for guides in (each for each in (SERVE, LAB) if chosen & {page for page, _ in each}):
        with tempfile.TemporaryDirectory() as directory:
            results = list(sessions(guides, Path(directory), real_clients=True))
        for name, before, after in results:
            path = ROOT / "docs" / name
            path.write_text(path.read_text().replace(before, after, 1))
