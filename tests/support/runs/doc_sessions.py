"""Runs the console sessions of a Markdown page and masks output that varies."""

from __future__ import annotations

import difflib
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

from pyboinc_simulator.repository import consent

VARIES = [
    (r"seed(=|:? )\d+", "seed N"),
    (r"\bresume: \d+ of", "resume: N of"),
    (r"in \d+(\.\d+)? s$|in \d+(:\d\d)+$|in \d+ min( \d+ s)?$", "in TIME"),
    (r"host-\d+(, host-\d+)*( and \d+ more)?", "HOSTS"),
    (r"(/[\w.-]+)+/squares", "squares"),
    (r"(Linux|Darwin) \w+|macOS [\w.]+", "PLATFORM"),
    (r"Python 3\.\d+\.\d+", "PYTHON"),
    (r"\d+ retr(ies|y)(, \d+ backups?)?", "N retries"),
    (r"peak memory: [\d.]+ MB", "peak memory: N MB"),
    (r"up to \d[\w. ]* old", "up to AGE old"),
    (r"(passed|failed) in [\d.]+s.*", r"\1 in TIME"),
]
"""Patterns for output that varies between runs, each with its replacement."""

PROGRESS = re.compile(r"pyboinc: \d+ of \d+ (handled: .*( left| queued, .*)$|checks? after )")
"""Matches a progress line.  These are ignored, because a fast machine may not print any."""


def blocks(text: str) -> list[tuple[str, str]]:
    """The fenced blocks of a Markdown text, in order: language and content."""
    return re.findall(r"^```(\w+)\n(.*?)^```$", text, flags=re.MULTILINE | re.DOTALL)


def section(text: str, heading: str) -> str:
    """Return what stands below *heading*, such as ``## Rules``, with its subsections."""
    _, rest = text.split(f"\n{heading}\n")
    level = heading.index(" ")
    return re.split(rf"^#{{2,{level}}} ", rest, flags=re.MULTILINE)[0]


def name_of(content: str) -> str:
    """Return the file name in a code block's leading ``# NAME`` comment, or ""."""
    named = re.match(r"# ([\w./]+\.(?:py|toml))(:.*)?\n", content)
    return named[1] if named else ""


def patched(text: str, diff: str) -> str:
    """Return *text* with the edit that a ``diff`` block shows below its ``# NAME.py`` comment."""
    lines = diff.splitlines(keepends=True)[1:]
    old, new = ("".join(line[1:] for line in lines if line[0] != sign) for sign in "+-")
    assert text.count(old) == 1, f"the file must have these lines exactly once:\n{old}"
    return text.replace(old, new)


def masked(output: str) -> list[str]:
    """Return the lines of *output*, without progress lines and with VARIES applied."""
    lines = [line.rstrip() for line in output.splitlines() if not PROGRESS.match(line)]
    for pattern, word in VARIES:
        lines = [re.sub(pattern, word, line) for line in lines]
    return lines


def environment_with_tools(workdir: Path, python: str = sys.executable) -> dict[str, str]:
    """Return an environment whose ``python`` and ``pyboinc`` commands both run *python*."""
    tools = workdir / "tools"
    tools.mkdir()
    for name, command in {"python": "", "pyboinc": " -m pyboinc"}.items():
        (tools / name).write_text(f'#!/bin/sh\nexec "{python}"{command} "$@"\n')
        (tools / name).chmod(0o755)
    path = f"{tools}{os.pathsep}{os.environ['PATH']}"
    return {**os.environ, "PATH": path}


def run_session(session: str, directory: Path, environment: dict[str, str]) -> str:
    """Run the ``$`` lines of *session* in a shell; return them with their output."""
    typed = [line for line in session.splitlines() if line.startswith("$ ")]
    script = "\n".join(f"echo {shlex.quote(line)}\n{line[2:]}" for line in typed)
    run = subprocess.run(
        ["bash", "-c", script],
        cwd=directory,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
        timeout=300,
    )
    # The manual shows the sessions of a kernel that guards a simulation.
    return run.stdout.replace(f"pyboinc: {consent.WARNING}\n", "")


def run_cells(
    cells: list[str], directory: Path, environment: dict[str, str]
) -> subprocess.CompletedProcess[str]:
    """Type *cells* at the prompt of one Python process, which stands for a notebook's kernel."""
    return subprocess.run(
        [sys.executable, "-q", "-i"],
        input="\n".join([*cells, ""]),
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
        timeout=300,
        check=True,
    )


def shortened(output: str, shown: str) -> str:
    """Return *output* without the lines for which *shown* has ``...``."""
    lines = [line for line in output.splitlines() if not PROGRESS.match(line)]
    expected = masked(shown)
    changes = difflib.SequenceMatcher(None, expected, masked(output)).get_opcodes()
    for _, begin, end, first, last in reversed(changes):
        if expected[begin:end] == ["..."] and first < last:
            lines[first:last] = ["..."]
    return "".join(f"{line}\n" for line in lines)
