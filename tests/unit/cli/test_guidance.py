"""Tests that the command line does not mislead."""

import inspect

import pytest
from runs.cli_apps import run_cli

import pyboinc
from pyboinc import cli
from pyboinc.cli.lab import actions as lab_actions


@pytest.mark.parametrize("flags", [(), ("--json",)])
def test_simulate_without_a_program_asks_for_one(flags, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result = run_cli("simulate", *flags)
    assert (result.exit_code, "app_master.py" in result.stderr) == (2, True)


def test_simulate_refers_an_option_of_plan_to_that_command():
    result = run_cli("simulate", "--jobs=3")
    assert (result.exit_code, "--jobs belongs to `pyboinc plan`" in result.stderr) == (2, True)


def test_office_hours_are_explained_not_to_be_a_preset_of_hosts():
    assert 'availability = "office"' in run_cli("plan", "--hosts=office:20").stderr


@pytest.mark.parametrize("command", ["simulate", "run", "setup"])
def test_help_has_everyday_options_first(command):
    text = run_cli(command, "--help").stdout
    assert text.index("Everyday options:") < text.index("Other options:")


def test_serve_accepts_the_settings_that_its_help_leaves_out():
    text = run_cli("serve", "--batch-user=7", "--help").stdout
    assert "--tls-key" in text
    assert "--batch-user" not in text
    assert "--lab" not in text


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("--port 9000", "no option --port; give the address as --serve HOST:PORT"),
        (". --port=9000", "no option --port; give the address as --serve HOST:PORT"),
        ("127.0.0.1:9000", "use --serve 127.0.0.1:9000"),
        (". 9000", "use --serve 127.0.0.1:9000"),
        ("--wokrers 2", "--workers"),
        ("missing.py", "there is no program"),
    ],
)
def test_serve_says_how_to_give_an_address(words, advice, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result = run_cli("serve", *words.split())
    assert result.exit_code == 2
    assert advice in result.stderr


@pytest.mark.parametrize("action", ["serve", "systemd"])
def test_lab_says_how_to_give_an_address(action, tmp_path):
    result = run_cli("lab", action, tmp_path, "--port", "80")
    assert result.exit_code == 2
    assert "no option --port; give the address as --serve HOST:PORT" in result.stderr


def test_lab_says_that_the_action_comes_before_the_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "lab1").mkdir()
    (tmp_path / "status").mkdir()
    result = run_cli("lab", "lab1", "--invite", "ann")
    assert result.exit_code == 2
    assert "before the directory, as in `pyboinc lab serve lab1`" in result.stderr
    assert run_cli("lab", "status", "--help").exit_code == 0


@pytest.mark.parametrize("command", [(), ("init",)])
def test_help_says_what_init_creates_with_and_without_pool(command):
    text = " ".join(run_cli(*command, "--help").stdout.split())
    assert text.index("--pool") < text.index("a process pool") < text.index("a master")


def test_help_lists_each_command_under_its_task():
    sections = run_cli("--help").stdout.split("\n\n")
    for task, names in cli.COMMANDS_BY_TASK.items():
        (section,) = (text for text in sections if text.startswith(f"{task}:"))
        assert tuple(line.split()[0] for line in section.splitlines()[1:]) == names


def test_installed_systemd_unit_without_a_subcommand_serves_the_lab(tmp_path, monkeypatch):
    served = []
    monkeypatch.setattr(lab_actions, "serve", lambda *arguments: served.append(arguments))
    for words in (tmp_path,), ("serve", tmp_path):
        assert run_cli("lab", *words, "--hours=19-7").exit_code == 0
    assert served == [served[1]] * 2


def test_mistyped_subcommand_of_a_lab_starts_no_server(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result = run_cli("lab", "stauts")
    assert (result.exit_code, "No such command 'stauts'" in result.stderr) == (2, True)


def test_subcommand_has_its_own_help():
    assert "lab serve [OPTIONS] DIR" in run_cli("lab", "serve", "--help").stdout


def test_call_with_several_inputs_is_told_to_combine_them():
    with pytest.raises(TypeError, match="takes one input, not 2; put them into a tuple"):
        pyboinc.pyboinc_call("app_slave.py", 1, 2)


def test_signature_of_a_pool_names_its_parameters():
    assert "max_workers" in inspect.signature(pyboinc.Executor).parameters


def test_docs_lists_and_shows_the_pages():
    assert "command_line" in run_cli("docs").stdout
    assert run_cli("docs", "docs/command_line.md").stdout.startswith("# Command line")
    assert run_cli("docs", "command_line.md#exit-codes").stdout.startswith("## Exit codes")
    assert "did you mean command_line" in run_cli("docs", "comand_line").stderr


def test_docs_offers_only_current_pages():
    pages = [line.split()[0] for line in run_cli("docs").stdout.splitlines()]
    assert run_cli("docs", "zzz").stderr.endswith(f"choose from {', '.join(pages)}\n")


@pytest.mark.parametrize(
    ("page", "last_heading"),
    [
        ("command_line#exit-codes", "## Exit codes"),
        ("command_line#json-output", "### simulate"),
        ("command_line#status", "### status"),
    ],
)
def test_docs_stops_at_the_end_of_a_section(page, last_heading):
    lines = run_cli("docs", page).stdout.splitlines()
    assert [line for line in lines if line.startswith("##")][-1] == last_heading


@pytest.mark.parametrize(
    ("words", "heading"),
    [
        ("timeout", "Give up on a slow call"),
        ("retry", "Retries"),
        ("retries", "Retries"),
        ("log", "The log"),
        ("logs", "The log"),
        ("logging", "Printed output and log records"),
        ("cancel", "Cancel calls"),
        ("conda", "Where a package comes from"),
        ("pip", "Packages and programs"),
        ("proxy", "Use a proxy or HTTPS"),
        ("memory", "Memory and disk"),
        ("OOM", "Memory and disk"),
        ("threads", "Cores"),
        ("progress", "Progress and messages"),
        ("GPU", "GPUs"),
        ("slurm", "Run under Slurm"),
        ("slurm GPUs", "Run under Slurm"),
        ("sbatch", "Run under Slurm"),
        ("hang", "Jobs that hang"),
        ("BrokenProcessPool", "Errors"),
        ("pickle", "Arguments and results"),
        ("seed", "Random numbers"),
        ("cache", "Run a program again"),
        ("resume", "Run a program again"),
        ("environment variable", "Environment variables"),
        ("optuna", "SciPy, emcee, Optuna and joblib"),
        ("exit codes", "Exit codes"),
        ("route", "Which route is mine?"),
    ],
)
def test_docs_finds_a_topic_by_the_words_of_other_tools(words, heading):
    shown = run_cli("docs", *words.split()).stdout
    assert shown.partition("\n")[0].lstrip("# ") == heading
    assert "<!--" not in shown


def test_docs_finds_a_word_that_is_only_in_the_text():
    assert "Wayland" in run_cli("docs", "wayland").stdout


def test_docs_lists_further_topics_as_commands():
    _, _, further = run_cli("docs", "seed").stdout.partition("See also:\n")
    assert "  pyboinc docs pytest#try-several-seeds-or-one-scenario\n" in further
    for line in further.splitlines():
        assert "seed" in run_cli(*line.split()[1:]).stdout.partition("\n")[0].lower()


@pytest.mark.parametrize("words", ["", "?", "primes.py"])
def test_docs_finds_no_topic_without_a_word_of_a_heading(words):
    assert "the manual has no page" in run_cli("docs", words).stderr


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("simulate --failure-rate .2", "name yours (squares.py)"),
        ("simulate --select faults -- 2", "there is no program app_master.py"),
        ("simulate --select faults -- --size 2", "there is no program app_master.py"),
        ("simulate --select faults -- square.py", "did you mean squares.py?"),
        ("plan squares.py", "pyboinc plan --like"),
        ("rerun --all", "--fresh"),
        ("config workers 2", "pyboinc.toml"),
        ("config max-errors=2", "pyboinc.toml"),
    ],
)
def test_wrong_guess_is_answered_with_the_right_way(tmp_path, monkeypatch, words, advice):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "squares.py").touch()
    result = run_cli(*words.split())
    assert result.exit_code == 2
    assert advice in result.stderr


def test_directory_may_have_the_name_of_a_setting(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "app").mkdir()
    assert run_cli("config", "app").exit_code == 0


@pytest.mark.parametrize("jobs", ["3-5", "3,4"])
def test_rerun_says_how_to_list_jobs(jobs):
    assert "list the jobs with spaces" in run_cli("rerun", jobs).stderr
