"""Checks that a project really compares outputs, before any job gets a quorum above 1.

The quorum is the number of results that must agree.  The project's validator compares them by the
*rules* that the user defines in ``app_types.py``.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from pyboinc.backends.boinc import scripts
from pyboinc.backends.boinc.permissions import User, find_user
from pyboinc.backends.boinc.project import (
    CONFIG_XML,
    ONE_RESULT_PER_HOST,
    Project,
    distinct_result_column,
)
from pyboinc.backends.boinc.queries import Batch
from pyboinc.errors import ConfigurationError
from pyboinc.log import say

FILES_READ_BY_VALIDATOR = ("app_types.py", ".pyboinc/run.json")
"""The files that the validator reads from a job directory: the rules and the list of modules."""

_CHECK_TIMEOUT_SECONDS = 60.0
"""How long the validator's interpreter may take to load the rules."""


class RefusedForNewBatches(ConfigurationError):
    """A configuration problem that is fatal only for new batches.

    The first PyBOINC release did not check for it, so batches already under way may continue.
    """


class QuorumCheck:
    """Checks once that the project would compare the outputs of one batch."""

    def __init__(self, project: Project, directory: Path, batch: Batch) -> None:
        self._project = project
        self._directory = directory
        self._batch = batch
        self._is_checked = False

    def check(self, quorum: int) -> None:
        """Raise if the project would not compare outputs for this *quorum*."""
        if quorum < 2 or self._is_checked:
            return
        with self._tolerate_if_started():
            check_quorum(self._project, quorum)
        with self._tolerate_if_started():
            check_validator_loads_rules(self._project, self._directory)
        self._is_checked = True

    @contextmanager
    def _tolerate_if_started(self) -> Iterator[None]:
        """Turn :class:`RefusedForNewBatches` into a warning if the batch already uses a quorum."""
        try:
            yield
        except RefusedForNewBatches as error:
            if not self._batch.has_quorum():
                raise
            say(f"pyboinc: {error}; this batch was begun before, and goes on meanwhile")


def check_quorum(project: Project, quorum: int) -> None:
    """Raise if a *quorum* above 1 would be meaningless at *project*.

    The error is :class:`RefusedForNewBatches` if the only problem is that a single host could get
    all results of a job.
    """
    if quorum < 2:
        return
    config = project.read_config()
    command = project.setup_command
    problems, remedies = [], []
    if distinct_result_column(config) is None:
        problems.append("a host may get all results of a job, and agree with itself")
        # `pyboinc setup` never overrides an explicit option, so the user must edit this one.
        if config.find_text(ONE_RESULT_PER_HOST) is not None:
            remedies.append(
                f"write <{ONE_RESULT_PER_HOST}>1</{ONE_RESULT_PER_HOST}> into "
                f"{project.root / CONFIG_XML} (a project with a single host can have no quorum)"
            )
    error_class: type[ConfigurationError] = RefusedForNewBatches
    if project.validator_name == "trivial":
        error_class = ConfigurationError
        problems.append(f"the validator of {project.app} takes all outputs for the same")
        command += " --validator script"
    if not problems:
        return
    if len(problems) > len(remedies):  # `pyboinc setup` fixes the rest
        remedies.append(f"its owner types: {command}")
    raise error_class(
        f"a quorum of {quorum} would compare nothing at the project {project.root}: "
        f"{'; '.join([*problems, *remedies])}; or use quorum 1"
    )


def check_validator_loads_rules(project: Project, directory: Path) -> None:
    """Raise if the validator can't load the rules for outputs in *directory*.

    Without rules no outputs would agree, and each job would be sent from host to host until it is
    given up.
    """
    if project.validator_name != "script":
        return
    owner = find_user(project.root.stat().st_uid)
    for name in FILES_READ_BY_VALIDATOR:
        if command := command_to_grant_read(owner, directory / name):
            raise RefusedForNewBatches(
                f"the validator of {project.root} compares outputs byte for byte only, for it is "
                f"run by {owner.name}, who can not read {directory / name}; type: {command}"
            )
    if reason := why_rules_do_not_load(project, directory):
        raise ConfigurationError(
            f"the validator of {project.root} can not compare outputs of this program: {reason}; "
            "or use quorum 1"
        )


def command_to_grant_read(user: User, file: Path) -> str | None:
    """Return the command that lets *user* read one of :data:`FILES_READ_BY_VALIDATOR`, or None."""
    if not file.is_file():
        return None
    if barrier := user.find_barrier(file):
        return barrier.command
    command_for_file = user.command_to_grant(file, "r")
    if command_for_file and file.name == "run.json":
        # A chmod would not last, because the running program keeps replacing this file.
        return "umask 022, and start the master again"
    return command_for_file


def why_rules_do_not_load(project: Project, directory: Path) -> str | None:
    """Return why the validator can't load the rules and classes in *directory*, or None.

    The check calls the validator's interpreter directly, because after some errors the validator's
    script would block or terminate its caller.  Raises :class:`RefusedForNewBatches` if that
    interpreter has a PyBOINC too old to read current job directories.
    """
    try:
        script = Path(project.program_path(scripts.VALIDATE)).read_text("utf-8", "replace")
        python = scripts.find_interpreter(script)
        command = [python, "-P", "-m", "pyboinc.backends.boinc.setup.validate"]
        check = subprocess.run(
            [*command, "--check", str(directory)],
            capture_output=True,
            text=True,
            timeout=_CHECK_TIMEOUT_SECONDS,
        )
    except (OSError, subprocess.TimeoutExpired):
        return None  # the check is inconclusive, so assume that the rules load
    if not check.returncode:
        return None
    remedy = f"its owner installs this one, and types: {project.setup_command}"
    if "No module named 'pyboinc." in check.stderr:
        raise RefusedForNewBatches(
            f"the validator of {project.root} compares outputs byte for byte only, "
            f"for {python} has an older PyBOINC; {remedy}"
        )
    if "No module named 'pyboinc'" in check.stderr:
        return f"{python} has no PyBOINC any more; {remedy}"
    return (check.stdout or check.stderr).strip() or None
