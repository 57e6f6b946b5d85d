"""Checks that a project would compare the outputs of a job, before jobs get a quorum above 1."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from pyboinc.backends.boinc import scripts
from pyboinc.backends.boinc.permissions import User, find_user
from pyboinc.backends.boinc.project_config import (
    CONFIG_XML,
    ONE_RESULT_PER_HOST,
    Project,
    distinct_result_column,
)
from pyboinc.backends.boinc.queries import Batch
from pyboinc.errors import ConfigurationError
from pyboinc.log import say

FILES_READ_BY_VALIDATOR = ("app_types.py", ".pyboinc/run.json")
"""The files in a job directory that the validator reads: the rules, and the list of modules."""

_CHECK_TIMEOUT_SECONDS = 60.0
"""How long the validator's interpreter may take to load the rules."""


class RefusedForNewBatches(ConfigurationError):
    """A fault that the first version of PyBOINC did not check for.

    A batch that was begun in spite of it may go on.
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
        with self._tolerate_if_begun():
            check_quorum(self._project, quorum)
        with self._tolerate_if_begun():
            check_validator_loads_rules(self._project, self._directory)
        self._is_checked = True

    @contextmanager
    def _tolerate_if_begun(self) -> Iterator[None]:
        """Turn :class:`RefusedForNewBatches` into a warning if the batch has a quorum already."""
        try:
            yield
        except RefusedForNewBatches as error:
            if not self._batch.has_quorum():
                raise
            say(f"pyboinc: {error}; this batch was begun before, and goes on meanwhile")


def check_quorum(project: Project, quorum: int) -> None:
    """Raise if a *quorum* above 1 would compare nothing at *project*.

    The error is :class:`RefusedForNewBatches` if the only fault is that one host may get all
    results of a job.
    """
    if quorum < 2:
        return
    config = project.read_config()
    command = project.setup_command
    faults, remedies = [], []
    if distinct_result_column(config) is None:
        faults.append("a host may get all results of a job, and agree with itself")
        # `pyboinc setup` doesn't change an option that somebody has set.
        if config.find_text(ONE_RESULT_PER_HOST) is not None:
            remedies.append(
                f"write <{ONE_RESULT_PER_HOST}>1</{ONE_RESULT_PER_HOST}> into "
                f"{project.root / CONFIG_XML} (a project with a single host can have no quorum)"
            )
    error_class: type[ConfigurationError] = RefusedForNewBatches
    if project.validator_name == "trivial":
        error_class = ConfigurationError
        faults.append(f"the validator of {project.app} takes all outputs for the same")
        command += " --validator script"
    if not faults:
        return
    if len(faults) > len(remedies):
        remedies.append(f"its owner types: {command}")
    raise error_class(
        f"a quorum of {quorum} would compare nothing at the project {project.root}: "
        f"{'; '.join([*faults, *remedies])}; or use quorum 1"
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
        # A chmod would not last, because the master writes this file again and again.
        return "umask 022, and start the master again"
    return command_for_file


def why_rules_do_not_load(project: Project, directory: Path) -> str | None:
    """Return why the validator can't load the rules and classes in *directory*, or None.

    This runs the interpreter that the validator's script calls, because the script itself would
    wait, or end its caller, after some errors.  Raises :class:`RefusedForNewBatches` if the
    interpreter has an older PyBOINC, which can't read the files of today's masters.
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
        return None  # nothing is known against the rules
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
