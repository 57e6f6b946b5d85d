"""Tests that every flag, setting, name and signature of earlier releases still works.

``tests/support/released/read_interface.py`` recorded each release's public interface in
``interface.json``.  A release is identified by its commit: FIRST is the first release, and
WITH_LABS are those that had labs.  "Verbs" are ``pyboinc`` subcommands.
"""

from __future__ import annotations

import inspect
import json
import pickle
import shutil
import sys
from collections.abc import Iterable, Mapping
from functools import partial
from importlib import import_module
from importlib.resources import files
from pathlib import Path
from typing import Any

import pytest
from click.core import ParameterSource
from pyboinc_simulator.checks.registry import read_names
from released.read_interface import PLAN, simulated_keys, structure
from released.released_data import (
    COMMITS,
    FIRST,
    WITH_FILES,
    WITH_LABS,
    WITH_SSH,
    incompatibilities,
    recorded,
    unpack,
)
from runs.cli_apps import python, run_cli
from source import ROOT, SUPPORT

from pyboinc import config, errors, load_results
from pyboinc.backends import Attempt, Counts, Failure, Job
from pyboinc.jobs.jobdir import JobDirectory

THIRD_PARTY_BACKEND = SUPPORT / "released/programs/backend"

SETTINGS = {
    "backend": "theirs",
    "ssh_cores": "2",
    "slurm_address": "login.example.org",
    "run_in_place": "true",
    "debian_mirror": "https://mirror.example.org/debian/",
    "project_dir": "project",
    "app": "other",
    "batch_user": "ada@example.org",
    "project_timeout": "60",
    "signing_key": "key.pem",
    "seed": "7",
    "failure_rate": "0.1",
    "fault": "crash=0.1,late=0.05",
    "latency": "uniform:0.1,2",
    "workers": "3",
    "hosts": "5",
    "boinc_clients": "1",
    "serve": "127.0.0.1:0",
    "public_url": "https://boinc.example.org/",
    "tls_certificate": "certificate.pem",
    "tls_key": "key.pem",
    "isolation": "spawn",
    "quorum": "2",
    "max_errors": "4",
    "delay_bound": "3600",
    "priority": "3",
    "memory": "100000000",
    "disk": "200000000",
    "fpops": "3000000000",
    "cores": "2",
    "gpus": "1",
    "gpu_memory": "4000000000",
    "max_backups": "2",
    "max_output": "1000000",
    "include": "table.csv,*.txt",
    "outputs": "*.csv,plots/",
    "programs": "sh,cat",
    "optional_programs": "nvidia-smi",
    "minimal_files": "true",
    "minimal_packages": "true",
    "keep_generators": "true",
    "public_hosts": "true",
    "trust_results": "true",
    "skip_trial": "true",
    "reuse": "trust",
    "send_env": "MODEL_*",
    "allow_credentials": "notes.txt",
    "fresh": "true",
    "run_new_calls": "true",
    "use_old_calls": "true",
    "trust_old_results": "true",
    "keep_results": "true",
    "accept_changes": "true",
    "accept_copy": "true",
    "quiet": "true",
    "no_progress": "true",
    "verbose": "true",
}
"""A value of each released setting, as a user writes it."""


LAB = "lab"
"""This setting selects a backend, so it conflicts with ``backend`` and is tested separately."""

LOGINS = {"ssh": "ws1", "slurm": "-c 2"}
"""So do these, which are given with a value."""

COMMAND_VALUES = {
    "url": "https://lab.example.org/",
    "--add-account": "ada@example.org",
    "--apps": "/",
    "--conda-channel": "https://conda.example.org/forge",
    "--debian-mirror": "https://mirror.example.org/debian",
    "--hours": "19-7",
    "--output-limit": "1000000",
    "--passphrase-file": __file__,
    "--platform": "x86_64-pc-linux-gnu",
    "--project": "/",
    "host --project": "https://boinc.example.org/",
    "--public-key": __file__,
    "--public-url": "https://lab.example.org/",
    "--serve": "127.0.0.1:0",
    "--signing-key": __file__,
    "--state": "failed",
    "--tls-certificate": __file__,
    "--tls-key": __file__,
    "--validator": "script",
}
"""Sample values for the commands' parameters that do not accept a number."""


@pytest.fixture(params=COMMITS)
def interface(request: pytest.FixtureRequest) -> Any:
    """The recorded interface of each release in turn."""
    return recorded(request.param, "interface.json")


def has_settings_of_its_own(commit: str) -> bool:
    """Return False if another release has these settings and more, and so covers their tests."""
    by_commit = {item: recorded(item, "interface.json")["settings"].items() for item in COMMITS}
    return not any(by_commit[commit] < others for others in by_commit.values())


@pytest.fixture(params=list(filter(has_settings_of_its_own, COMMITS)))
def settings(request: pytest.FixtureRequest) -> Any:
    """The settings of a release that can be given together."""
    recording = recorded(request.param, "interface.json")
    separate = {LAB, *LOGINS}
    return {name: item for name, item in recording["settings"].items() if name not in separate}


# ---------------------------------------------------------------- settings, and a backend


class ThirdPartyJobDirectory:
    """A job directory with a third-party backend, which saves its settings to a JSON file."""

    def __init__(self, path: Path) -> None:
        shutil.copytree(THIRD_PARTY_BACKEND, path)
        for name in ("key.pem", "certificate.pem", "table.csv", "notes.txt"):
            (path / name).touch()
        (path / "project").mkdir()
        metadata = path / "theirs-1.0.dist-info"
        metadata.mkdir()
        (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: theirs\nVersion: 1.0\n")
        entry = "[pyboinc.backends]\ntheirs = their_backend:TheirBackend\n"
        (metadata / "entry_points.txt").write_text(entry)
        self.path = path

    def settings(self, *flags: str, **environ: str) -> Any:
        """Run the master; return the value and origin of each setting that the backend got."""
        run = python("app_master.py", *flags, cwd=self.path, PYTHONPATH=str(self.path), **environ)
        assert (run.returncode, run.stdout) == (0, "The answer is 14\n"), run.stderr
        actual = json.loads((self.path / "settings.json").read_text())
        # Paths from pyboinc.toml arrive as absolute paths, so make them relative again.
        here = f"{self.path}/"
        return {
            name: (value.removeprefix(here), source) for name, (value, source) in actual.items()
        }


def check_settings(actual: Mapping[str, Any], origins: Mapping[str, str]) -> None:
    """Check that each setting in *origins* has its sample value and the given origin."""
    expected = {name: (SETTINGS[name], origin) for name, origin in origins.items()}
    assert {name: actual[name] for name in origins} == expected


def test_master_flags_are_accepted(settings: Any, tmp_path: Path) -> None:
    job_directory = ThirdPartyJobDirectory(tmp_path / "job")
    flags = [
        item["flag"] if item["is_flag"] else f"{item['flag']}={SETTINGS[name]}"
        for name, item in settings.items()
    ]
    origins = {name: item["flag"] for name, item in settings.items()}
    check_settings(job_directory.settings(*flags), origins)


def test_master_arguments_are_accepted(settings: Any, tmp_path: Path) -> None:
    job_directory = ThirdPartyJobDirectory(tmp_path / "job")
    arguments = json.dumps({name: SETTINGS[name] for name in settings})
    actual = job_directory.settings(ARGUMENTS=arguments)
    check_settings(actual, dict.fromkeys(settings, "argument"))


def test_environment_variables_are_accepted(settings: Any, tmp_path: Path) -> None:
    job_directory = ThirdPartyJobDirectory(tmp_path / "job")
    # A setting may have two variables; test the first and the last.
    for which in (0, -1):
        origins = {name: item["variables"][which] for name, item in settings.items()}
        actual = job_directory.settings(
            **{variable: SETTINGS[name] for name, variable in origins.items()}
        )
        check_settings(actual, origins)


def test_config_file_keys_are_accepted(settings: Any, tmp_path: Path) -> None:
    job_directory = ThirdPartyJobDirectory(tmp_path / "job")
    names = [name for name, item in settings.items() if item["in_file"]]
    lines = [f"{name} = {json.dumps(SETTINGS[name])}\n" for name in names]
    (job_directory.path / "pyboinc.toml").write_text("".join(lines))
    check_settings(job_directory.settings(), dict.fromkeys(names, "pyboinc.toml"))


@pytest.mark.parametrize("commit", WITH_LABS)
def test_lab_setting_chooses_the_lab(commit: str, tmp_path: Path) -> None:
    setting = recorded(commit, "interface.json")["settings"][LAB]
    (variable,) = setting["variables"]
    loaded = [
        config.load(tmp_path, argv=[setting["flag"]], environ={}),
        config.load(tmp_path, arguments={LAB: True}, environ={}),
        config.load(tmp_path, environ={variable: "true"}),
    ]
    (tmp_path / "pyboinc.toml").write_text(f"{LAB} = true\n")
    loaded.append(config.load(tmp_path, environ={}))
    assert [item.lab for item in loaded] == [True] * 4


@pytest.mark.parametrize("commit", WITH_SSH)
@pytest.mark.parametrize(("name", "value"), LOGINS.items())
def test_login_setting_chooses_its_backend(
    commit: str, name: str, value: str, tmp_path: Path
) -> None:
    setting = recorded(commit, "interface.json")["settings"][name]
    (variable,) = setting["variables"]
    loaded = [
        config.load(tmp_path, argv=[f"{setting['flag']}={value}"], environ={}),
        config.load(tmp_path, arguments={name: value}, environ={}),
        config.load(tmp_path, environ={variable: value}),
    ]
    (tmp_path / "pyboinc.toml").write_text(f'{name} = "{value}"\n')
    loaded.append(config.load(tmp_path, environ={}))
    assert [(item.backend, bool(getattr(item, name))) for item in loaded] == [("ssh", True)] * 4


# ---------------------------------------------------------------- commands


def test_commands_accept_their_flags(interface: Any, tmp_path: Path) -> None:
    for name, parameters in (interface["verbs"] | interface.get("subcommands", {})).items():
        options = (item for item in parameters if not item["argument"])
        flags = [flag for item in options for flag in spell_flag(name, item)]
        arguments = [item["names"][0] for item in parameters if item["argument"]]
        places = [COMMAND_VALUES.get(item, str(tmp_path)) for item in arguments]
        verb, _, subcommand = name.partition(" ")
        command = import_module(f"pyboinc.cli.{verb}").command
        if subcommand:
            command = command.commands[subcommand]
        context = command.make_context(name, [*flags, *places])
        sources = {
            spelling: context.get_parameter_source(item.name)
            for item in context.command.params
            for spelling in (*item.opts, *item.secondary_opts)
        }
        wanted = [spelling for item in parameters for spelling in item["names"]]
        assert {sources[spelling] for spelling in wanted} == {ParameterSource.COMMANDLINE}, name


def spell_flag(command: str, parameter: Mapping[str, Any]) -> Iterable[str]:
    """Return a flag of a command in each of its spellings, with a value if it takes one."""
    flag = parameter["names"][0]
    value = COMMAND_VALUES.get(f"{command} {flag}") or COMMAND_VALUES.get(flag, "1")
    return [name if parameter["is_flag"] else f"{name}={value}" for name in parameter["names"]]


@pytest.mark.parametrize("commit", COMMITS)
def test_json_output_keeps_keys_and_types(commit: str, tmp_path: Path) -> None:
    # The first release measured no CPU time, so its directory has null where later ones don't.
    directory = unpack(commit if commit in WITH_FILES else FIRST, "failed", tmp_path)
    commands = {
        "status": ("status", "--json", directory),
        "errors": ("errors", "--all", "--json", directory),
        "config": ("config", "--json", directory),
        "simulate": PLAN,
        "output": ("output", "7", "--json", directory),
        "plan": ("plan", *PLAN[1:]),
        "jobs": ("jobs", "--json", directory),
    }
    for name, keys in recorded(commit, "interface.json")["json"].items():
        assert (
            incompatibilities(keys, structure(json.loads(run_cli(*commands[name]).stdout))) == []
        ), name


def test_simulate_keeps_its_checks_and_json_keys(tmp_path: Path) -> None:
    keys = simulated_keys(tmp_path)
    for commit in WITH_FILES:
        checks = recorded(commit, "interface.json")["checks"]
        assert set(read_names(checks["names"])) == set(checks["names"])
        # Whether there is an extra run depends on the simulator's draws, which may change.
        assert incompatibilities(checks["json"] | {"extra_runs": []}, keys) == [], commit


def test_simulate_accepts_policies_and_presets(interface: Any) -> None:
    defaults = interface["policies"]
    # Policies are the settings of the simulated server.  These few belong to PyBOINC's scheduler,
    # and cannot be combined with those of BOINC's own, so they get a separate run.
    pyboinc_only = defaults.keys() & {"request_interval", "request_period", "max_backups"}
    hosts = [f"--hosts={name}:1" for name in interface["hosts"]]
    for names in filter(None, (defaults.keys() - pyboinc_only, pyboinc_only)):
        policies = [f"--policy={name}={defaults[name]}" for name in names]
        result = run_cli("simulate", "--jobs=2", "--seeds=1", "--processes=1", *policies, *hosts)
        assert result.exit_code == 0, result.output


# ---------------------------------------------------------------- names


def test_errors_keep_their_exit_codes(interface: Any) -> None:
    codes = {name: getattr(errors, name).exit_code for name in interface["exit_codes"]}
    assert codes == interface["exit_codes"]


def test_public_modules_keep_their_names(interface: Any) -> None:
    names = interface.get("importable", interface["names"])
    for name, public in {"pyboinc": names, **interface["modules"]}.items():
        module = import_module(name)
        assert [item for item in public if not hasattr(module, item)] == []


def test_public_functions_keep_argument_names_and_order(interface: Any) -> None:
    for name, arguments in interface["arguments"].items():
        module, _, function = name.rpartition(".")
        resolved = getattr(import_module(module or "pyboinc"), function)
        assert lost_arguments(resolved, arguments) == [], name


def lost_arguments(function: Any, arguments: list[str]) -> list[str]:
    """Return the *arguments* that *function* does not accept in that order."""
    signature = inspect.signature(function)
    plain = [item.partition("=")[0] for item in arguments if not item.startswith("*")]
    parameters = signature.parameters.values()
    unnamed = [item.name for item in parameters if item.kind is item.POSITIONAL_ONLY]
    named = dict.fromkeys(item for item in plain if item not in unnamed)
    resolved = signature.bind(*[None for _ in unnamed], **named).arguments
    bound = [item for name, others in resolved.items() for item in others or [name]]  # **others
    # 1 stands for a parameter like *args, and 2 for one like **kwargs.
    stars = {str(item).count("*", 0, 2) for item in parameters}
    lost = [item for item in arguments if item.startswith("*") and item.count("*") not in stars]
    return lost + [item for item, now in zip(plain, bound, strict=False) if item != now]


def test_fault_kinds_are_accepted(interface: Any, tmp_path: Path) -> None:
    text = ",".join(f"{kind}=0.01" for kind in interface["faults"])
    settings = config.load(tmp_path, environ={"PYBOINC_FAULT": text})
    assert len(settings.fault) == len(interface["faults"])


def test_handler_and_backend_objects_keep_attributes(interface: Any, tmp_path: Path) -> None:
    path = unpack(FIRST, "finished", tmp_path)
    directory = JobDirectory(path, read_only=True)
    directory.load()
    actual = {
        **{kind.__name__: kind for kind in (Attempt, Counts, Failure, Job)},
        "Settings": config.load(path, environ={}),
    }
    for name, value in actual.items():
        check_members(value, interface["members"][name])
    assert [item for item in interface["job_directory"] if not hasattr(directory, item)] == []
    directory.close()


@pytest.mark.parametrize("commit", WITH_FILES)
def test_stored_results_keep_attributes(commit: str, tmp_path: Path) -> None:
    members = recorded(commit, "interface.json")["members"]
    first, *_ = load_results(unpack(commit, "files", tmp_path))
    check_members(first, members["StoredResult"])
    check_members(first.files, members["OutputFiles"])


def check_members(value: Any, members: Mapping[str, list[str] | None]) -> None:
    """Check that a class or an object has these *members*, and its methods their arguments."""
    for member, arguments in members.items():
        assert hasattr(value, member), (value, member)
        if arguments is not None:
            method = getattr(value, member)
            # A method taken from a class still expects self, so bind a dummy.
            bound = partial(method, None) if isinstance(value, type) else method
            assert lost_arguments(bound, arguments) == [], (value, member)


@pytest.mark.parametrize("commit", WITH_LABS)
def test_pool_and_joblib_backend_keep_their_signatures(commit: str) -> None:
    classes = recorded(commit, "interface.json")["classes"]
    assert classes.keys() >= {"pyboinc.Executor", "pyboinc.joblib_backend.PyboincBackend"}
    for path, released in classes.items():
        module, _, name = path.rpartition(".")
        kind = getattr(import_module(module), name)
        assert lost_arguments(kind, released["arguments"]) == [], path
        check_members(kind, released["members"])


PLUGIN_TEST = """
import json
import pytest

@pytest.mark.pyboinc_seeds(2)
def test_marker(pyboinc_seed):
    assert pyboinc_seed in (5, 6)

def test_members(pyboinc_project, pyboinc_simulate):
    releases = json.load(open("released.json"))
    project = pyboinc_project
    assert project.add(program="app/app_master.py") == project.path / "app_master.py"
    run = project.run("app_master.py", "--workers=1")
    keywords = dict(hosts=3, master_crashes=0, crash_at=(), every_crash_point=False, arguments=())
    keywords |= dict(seeds=1, check=True, sample=None)
    simulated = pyboinc_simulate(program="app/app_master.py", seed=3, failure_rate=0.1, **keywords)
    assert run.stdout == simulated.stdout == "The answer is 506\\n"
    assert (run.exit_code, simulated.exit_code, simulated.jobs, project.seed) == (0, 0, 12, 5)
    for released in releases:
        assert set(keywords) >= set(released["simulate_keywords"])
        for kind, value in dict(project=project, project_run=run, simulated=simulated).items():
            assert [name for name in released[kind] if not hasattr(value, name)] == []
"""


def test_pytest_plugin_runs_a_released_test(tmp_path: Path) -> None:
    plugins = [recorded(commit, "interface.json")["pytest"] for commit in WITH_LABS]
    for plugin in plugins:
        assert plugin["markers"] == ["pyboinc_seeds(number)"]
        assert plugin["flags"] == ["--pyboinc-seed"]
    shutil.copytree(THIRD_PARTY_BACKEND.parent / "lab", tmp_path / "app")
    (tmp_path / "released.json").write_text(json.dumps(plugins))
    (tmp_path / "test_program.py").write_text(PLUGIN_TEST)
    flags = ("--strict-markers", "--pyboinc-seed=5", f"--basetemp={tmp_path / 'temporary'}")
    run = python("-m", "pytest", *flags, cwd=tmp_path)
    assert "3 passed" in run.stdout, run.stdout


def test_pytest_fixtures_are_available(interface: Any, request: pytest.FixtureRequest) -> None:
    for name in interface["fixtures"]:
        assert request.getfixturevalue(name) is not None


@pytest.mark.parametrize(
    ("module", "arguments", "status"),
    [
        ("pyboinc", ["--version"], 0),
        ("pyboinc.jobs.project.replay", ["--help"], 0),
        ("pyboinc.backends.boinc.setup.validate", [], 4),
    ],
)
def test_modules_run_with_python_m(
    module: str, arguments: list[str], status: int, tmp_path: Path
) -> None:
    run = python("-m", module, *arguments, cwd=tmp_path)
    assert run.returncode == status, run.stderr


def test_simulator_compile_command_still_runs() -> None:
    run = python("-m", "simulator.compiled", "--show", cwd=ROOT)
    assert run.returncode == 0, run.stderr


def test_old_editable_install_explains_missing_simulator(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pyboinc_simulator", None)
    run = run_cli("simulate", "--jobs", "10")
    assert run.exit_code == 2
    assert "install it again: python -m pip install -e " in run.stderr


def test_star_import_does_not_shadow_program_names(interface: Any) -> None:
    names: dict[str, Any] = {}
    exec("from pyboinc import *", names)
    assert names.keys() >= set(interface["names"])
    # These are the only names without the prefix that a star import has gained.
    unprefixed = {"Executor", "Pool", "ProcessPoolExecutor", "load_results"}
    others = names.keys() - {"__builtins__", *interface["names"]}
    assert {name for name in others if not name.startswith("pyboinc_")} <= unprefixed

    # It replaces none of the names that it has gained since the first release.
    gained = names.keys() - {"__builtins__", *recorded(FIRST, "interface.json")["names"]}
    names = dict.fromkeys(gained, "the program's")
    exec("from pyboinc import *", names)
    assert {names[name] for name in gained} == {"the program's"}


@pytest.mark.parametrize(
    ("former", "current"),
    [
        ("backends.local.server", "server.emulated.server"),
        ("backends.served.server", "server.serve.server"),
        ("backends.served.client_keeper", "server.serve.client_supervisor"),
    ],
)
def test_server_that_runs_during_an_upgrade_finds_its_programs(former: str, current: str) -> None:
    """A server of an earlier release starts its helper processes by their *former* module names."""
    assert import_module(f"pyboinc.{former}").main is import_module(f"pyboinc.{current}").main


@pytest.mark.parametrize("name", ["index.html", "lab.css", "page.css", "page.js"])
def test_lab_that_runs_during_an_upgrade_finds_its_static_files(name: str) -> None:
    former = files("pyboinc.backends.served") / "static" / name
    assert former.read_bytes() == (files("pyboinc.server.web") / "static" / name).read_bytes()


def test_pickles_of_earlier_releases_find_the_public_classes() -> None:
    for module, expected in ("jobs", Job), ("jobs", Failure), ("attempts", Attempt):
        reference = f"cpyboinc.backends.{module}\n{expected.__name__}\n."
        assert pickle.loads(reference.encode()) is expected
