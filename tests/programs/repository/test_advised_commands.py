"""The commands that PyBOINC's messages spell out exist, with their flags and their arguments."""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import click
import pytest
from click.testing import CliRunner
from source import ROOT

from pyboinc import ProcessPoolExecutor
from pyboinc.cli import COMMANDS
from pyboinc.cli.docs import command as docs_command
from pyboinc.config.table import BY_FLAG, BY_NAME, SETTINGS_BY_VARIABLE

# A command ends at punctuation, or at a word that is neither a flag nor a value in capitals.
_COMMAND_PATTERN = re.compile(rf"pyboinc ({'|'.join(COMMANDS)})((?: (?:--[a-z-]+|[A-Z_]+\b))+)")
# A command after a colon or "run" is meant to be typed as it is, so it must also be complete.  Any
# other one is merely mentioned, and only needs flags that exist.
_AS_ADVICE_PATTERN = re.compile(r"(run:?|:) $")


def messages_in(path: Path) -> Iterator[str]:
    """Yield the strings of a module, except docstrings, with VALUE for each formatted value."""
    tree = ast.parse(path.read_text())
    skipped = {node.value for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            skipped.update(node.values)
            parts = (
                part.value if isinstance(part, ast.Constant) else "VALUE" for part in node.values
            )
            yield "".join(map(str, parts))
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in skipped:
            yield node.value


def find_faults(message: str) -> Iterator[str]:
    """Yield a description of each invalid ``pyboinc`` command in *message*."""
    for match in _COMMAND_PATTERN.finditer(message):
        command = import_module(f"pyboinc.cli.{match[1]}").command
        words = match[2].split()
        options = {
            name: parameter
            for parameter in command.params
            for name in (*parameter.opts, *parameter.secondary_opts)
        }
        if unknown := [word for word in words if word.startswith("--") and word not in options]:
            if not command.context_settings.get("ignore_unknown_options"):
                yield f"{match[0]}: there is no {unknown[0]}"
        elif _AS_ADVICE_PATTERN.search(message[: match.start()]):
            try:
                context = click.Context(command, **command.context_settings)
                parsed, _, _ = command.make_parser(context).parse_args(words)
            except click.UsageError as error:
                yield f"{match[0]}: {error.message}"
            else:
                missing = [parameter for parameter in command.params if parameter.required]
                yield from (
                    f"{match[0]}: it needs {parameter.name}"
                    for parameter in missing
                    if not isinstance(parsed.get(str(parameter.name)), str | tuple)
                )


def test_commands_in_messages_can_be_parsed() -> None:
    paths = [
        *(ROOT / "pyboinc").rglob("*.py"),
        *(ROOT / "simulator/pyboinc_simulator").rglob("*.py"),
    ]
    paths = [path for path in paths if "pyboinc " in path.read_text()]
    assert [
        fault for path in paths for text in messages_in(path) for fault in find_faults(text)
    ] == []


@pytest.mark.parametrize(
    "message",
    ["run: pyboinc setup --output-limit", "run: pyboinc setup --prune", "see pyboinc status --all"],
)
def test_faulty_command_is_found(message: str) -> None:
    assert list(find_faults(message)) != []


def test_messages_name_only_pages_that_an_installed_user_has() -> None:
    paths = [*(ROOT / "pyboinc").rglob("*.py"), *(ROOT / "simulator").rglob("*.py")]
    paths = [path for path in paths if "docs" in path.read_text()]
    messages = "\n".join(text for path in paths for text in messages_in(path))
    assert re.findall(r"docs/\w+\.md", messages) == []
    pages = set(re.findall(r"pyboinc docs ([a-z_]+)", messages))
    assert pages <= {page.stem for page in ROOT.glob("docs/*.md")}
    for section in re.findall(r"pyboinc docs (\w+#[\w-]+)", messages):
        assert CliRunner().invoke(docs_command, [section]).stdout.startswith("##"), section


def settings_advised_in(message: str) -> Iterator[tuple[str, object]]:
    """Yield the name and the value, or None, of each setting that *message* says to give."""
    for variable, value in re.findall(r"\b(PYBOINC_[A-Z_]+)=([\w.]*)", message):
        setting = SETTINGS_BY_VARIABLE.get(variable)
        yield setting.name if setting else variable, None if value in ("", "VALUE") else value
    keywords = r"(?:give (?:the pool|it|each pool its own)|:) ([a-z_]+)=(True|False|\"\w+\")?"
    for name, value in re.findall(keywords, message):
        yield name, ast.literal_eval(value) if value else None


def test_pools_advise_only_settings_that_any_script_accepts() -> None:
    """A script's own parser may reject a flag, but not a keyword of its pool or a variable."""
    paths = [
        *(ROOT / "pyboinc/pools").rglob("*.py"),
        ROOT / "pyboinc/shipping/archive/credential_guard.py",
    ]
    messages = [text for path in paths for text in messages_in(path) if " " in text]
    advised = {each for text in messages for each in settings_advised_in(text)}
    assert len(advised) > 10
    for name, value in advised:
        assert name in BY_NAME or name in inspect.signature(ProcessPoolExecutor).parameters
        if name in BY_NAME and value is not None:
            BY_NAME[name].read(value)
    without_commands = (re.sub(r"pyboinc [a-z]+( --[a-z-]+)+", "", text) for text in messages)
    assert [text for text in without_commands if set(text.split()) & BY_FLAG.keys()] == []
