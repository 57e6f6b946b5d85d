"""Tests that a program still receives a flag that has the same name as one of PyBOINC's.

PyBOINC removes its own flags, such as ``--seed``, from ``sys.argv``, unless it sees that the
program's parser defines them too.  "Our" flags are PyBOINC's.
"""

from __future__ import annotations

import pickle
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from pyboinc import config
from pyboinc.backends.finding import find_backend
from pyboinc.config import command_line
from pyboinc.config.program_flags import observed_flags
from pyboinc.master.caller import program_arguments

# Programs that read --seed with different parsers.  None has the flag as a string literal, so
# PyBOINC cannot find it in the source, and has to ask the parser.
PARSERS = {
    "argparse": """
import argparse
parser = argparse.ArgumentParser()
parser.add_argument("--" + "seed")
seed = parser.parse_args().seed
""",
    "argparse subcommand": """
import argparse, sys
parser = argparse.ArgumentParser()
commands = parser.add_subparsers()
commands.add_parser("fit").add_argument("--" + "seed")
commands.add_parser("plot").add_argument("--" + "hosts")
seed = parser.parse_args(sys.argv[1:]).seed
""",
    "optparse": """
import optparse
parser = optparse.OptionParser()
parser.add_option("--" + "seed")
seed = parser.parse_args()[0].seed
""",
    "click subcommand": """
import click
group = click.Group()
group.command("fit")(click.option("--" + "seed")(lambda seed: seed))
group.command("plot")(click.option("--" + "hosts")(lambda hosts: hosts))
seed = group.main(standalone_mode=False)
""",
    "typer": """
import typer
app = typer.Typer()
@app.command()
def main(seed: int = 0):
    return seed
seed = app(standalone_mode=False)
""",
    "absl": """
import sys
from absl import flags
values = flags.FlagValues()
flags.DEFINE_integer("seed", 0, "", flag_values=values)
values(sys.argv)
seed = values.seed
""",
    "fire": """
import fire
seed = fire.Fire(lambda seed=0: seed)
""",
    "fire subcommand": """
import fire
class Commands:
    def fit(self, seed=0):
        return seed
seed = fire.Fire({"fit": Commands().fit, "plot": lambda hosts: hosts})
""",
    "docopt": """
from docopt import docopt
seed = docopt("Usage: fit.py [--seed=<n>]")["--" + "seed"]
""",
    "by hand": """
import sys
def option(name):
    return sys.argv[sys.argv.index(f"--{name}") + 1] if f"--{name}" in sys.argv else None
seed = option("seed")
""",
}

Run = Callable[..., dict[str, Any]]


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Run]:
    """Return a function that runs a program in this process, and returns its global variables.

    PyBOINC's flags are first removed from ``sys.argv``, as they are when a master imports PyBOINC.
    """
    monkeypatch.setattr(command_line, "_argv_before_stripping", [])
    monkeypatch.setattr(command_line, "_argv_after_stripping", [])

    def run_program(source: str, *arguments: str) -> dict[str, Any]:
        path = tmp_path / "fit.py"
        path.write_text(source)
        main = ModuleType("__main__")
        main.__file__ = str(path)
        monkeypatch.setitem(sys.modules, "__main__", main)
        monkeypatch.setattr(sys, "argv", [str(path), *arguments])
        config.strip_flags_from_argv()
        exec(compile(source, str(path), "exec"), vars(main))
        return vars(main)

    yield run_program
    observed_flags.clear()


def load(directory: Path, is_pool: bool) -> config.Settings:
    """Load the settings from the original command line, as a pool or a master would."""
    sharing = config.FlagSharing(is_pool, find_backend)
    return config.load(directory, argv=config.original_arguments(), environ={}, sharing=sharing)


@pytest.mark.parametrize("parser", PARSERS)
def test_parser_gets_its_own_flag_and_none_of_ours(parser: str, run: Run, tmp_path: Path) -> None:
    command = ["fit"] if "subcommand" in parser else []
    variables = run(PARSERS[parser], *command, "--hosts", "3", "--seed", "5")

    assert int(variables["seed"]) == 5
    settings = load(tmp_path, is_pool=True)
    assert (settings.seed, settings.hosts) == (None, 3)
    assert "only the program has read it; for PyBOINC, set PYBOINC_SEED" in settings.notes[0]
    assert (type(sys.argv), sys.argv[1:]) == (list, [*command, "--seed", "5"])


def test_master_reads_a_shared_flag_too(run: Run, tmp_path: Path) -> None:
    run(PARSERS["argparse"], "--seed", "5")

    assert load(tmp_path, is_pool=False).seed == 5


@pytest.mark.parametrize(("name", "backend"), [("numpy", "local"), ("boinc", "boinc")])
def test_shared_backend_flag_is_read_only_if_it_names_a_backend(
    name: str, backend: str, run: Run, tmp_path: Path
) -> None:
    run(PARSERS["argparse"].replace("seed", "backend"), "--backend", name)

    assert load(tmp_path, is_pool=False).backend == backend


def test_program_without_a_parser_does_not_see_our_flags(run: Run) -> None:
    run("", "a.csv", "--seed", "5")

    assert pickle.loads(pickle.dumps(sys.argv))[1:] == list(sys.argv)[1:] == ["a.csv"]


def test_arguments_that_the_program_has_edited_are_left_alone(run: Run) -> None:
    source = "import sys\nsys.argv.remove('a.csv')\n" + PARSERS["argparse"]

    assert run(source, "a.csv", "--hosts", "3")["seed"] is None


def test_master_removes_our_flags_after_a_pool_was_imported(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    run("")  # installs an empty program as __main__
    monkeypatch.setattr(sys, "argv", ["fit.py", "--hosts", "3"])
    config.watch_argv()  # what importing a pool does
    assert sys.argv[1:] == ["--hosts", "3"]

    config.strip_flags_from_argv()
    assert (sys.argv[1:], config.original_arguments()) == ([], ["--hosts", "3"])


HANDS_ON = "import sys\nrest = sys.argv[1:]"
HANDS_ON_UNKNOWN = "import argparse\nrest = argparse.ArgumentParser().parse_known_args()[1]"
SPLITS_WORDS = """
import sys
options = dict(word.lstrip("-").split("=") for word in sys.argv[1:])
rest = [options["count"]]
"""
NAMES_EPOCHS = f'"""Usage: fit.py --epochs=3"""\n{HANDS_ON}'
PARSES_ALL = """
import argparse
parser = argparse.ArgumentParser()
parser.add_argument("--" + "epochs")
rest = [parser.parse_args().epochs]
"""
FIRES = "import fire\nrest = fire.Fire(lambda max_epochs, plot=True: [str(max_epochs)])"


@pytest.mark.parametrize("is_pool", [False, True])
@pytest.mark.parametrize(
    ("source", "arguments", "rest", "gpus", "has_note"),
    [
        (HANDS_ON, "--quiet --epochs 3 --gpus 1", "--epochs 3 --gpus 1", 1, True),
        (HANDS_ON, "--epochs=3 --gpu-memory=8GB", "--epochs=3 --gpu-memory=8GB", 0, True),
        (HANDS_ON, "--gpus 2", "--gpus 2", 0, True),
        (HANDS_ON, "--gpus=0,1", "--gpus=0,1", 0, True),
        (HANDS_ON, "--epochs 3 --gpus", "--epochs 3 --gpus", 0, False),
        (HANDS_ON, "--gpus 1 a.csv", "a.csv", 1, True),
        (HANDS_ON, "--gpus 1 -- --gpus 2", "-- --gpus 2", 1, True),
        (HANDS_ON_UNKNOWN, "--epochs 3 --gpus 1", "--epochs 3 --gpus 1", 1, True),
        (HANDS_ON, "--epochs=3 --gpus 1", "--epochs=3 --gpus 1", 1, True),
        (NAMES_EPOCHS, "--epochs=3 --gpus=1", "--epochs=3 --gpus=1", 1, True),
        (NAMES_EPOCHS, "--epochs=3 --gpus 1", "--epochs=3 --gpus 1", 1, True),
        (NAMES_EPOCHS, "--epochs 3 --gpus 1", "--epochs 3 --gpus 1", 1, True),
        (SPLITS_WORDS, "--count=3 --gpus 1", "3", 1, True),
        (SPLITS_WORDS, "--gpu-memory 8GB --count=3 --gpus=1", "3", 1, True),
        (SPLITS_WORDS, "--count=3 --gpus=1", "3", 1, True),
        (PARSES_ALL, "--epochs 3 --gpus 1", "3", 1, False),
        (PARSES_ALL, "--gpus 1 --epo 3", "3", 1, False),
        (FIRES, "--max_epochs 3 --noplot --gpus 1", "3", 1, False),
    ],
)
def test_gpu_flag_stays_in_a_command_line_for_another_program(
    run, tmp_path, is_pool, source, arguments, rest, gpus, has_note
):
    assert run(source, *arguments.split())["rest"] == rest.split()
    settings = load(tmp_path, is_pool)
    assert (settings.gpus, bool(settings.notes)) == (gpus, has_note)
    assert program_arguments() == sys.argv[1:]  # which is what a pool's hosts get
