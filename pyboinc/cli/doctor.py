"""``pyboinc doctor``: checks this computer and a job directory, or a BOINC project."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from itertools import chain
from pathlib import Path

import click

from pyboinc.cli import doctor_checks
from pyboinc.cli.doctor_findings import Finding, Status
from pyboinc.cli.options import directory_argument, echo
from pyboinc.errors import PyboincError


@click.command(short_help="Check this computer and a directory.")
@directory_argument
@click.option("--no-trial", is_flag=True, help="Leave out the trial run of 100 small jobs.")
@click.option(
    "--project",
    metavar="PROJECT_DIR",
    type=click.Path(path_type=Path, readable=False),  # our own error has better advice
    help="Check this BOINC project instead, and whether it can use DIR.",
)
@click.option("--app", default="pyboinc", show_default=True, help="The project's app.")
def command(directory: Path, no_trial: bool, project: Path | None, app: str) -> None:
    """Check this computer and the job directory DIR, and say how to fix each problem.

    With --project, check a BOINC project, on its server.  Exits with 2 if there is a problem.
    """
    path = directory.absolute()
    if project is None:
        findings = doctor_checks.check_computer(path)
        if not no_trial:
            findings = chain(findings, doctor_checks.run_trial())
    else:
        findings = _check_project(project, app, path)
    fault_count = 0
    for finding in findings:
        if finding.status is Status.FAULT:
            fault_count += 1
        echo(f"{finding.status:4}  {finding.text}")
        if finding.remedy:
            echo("\n".join(f"        {line}" for line in finding.remedy.splitlines()))
    echo(f"{fault_count} to mend." if fault_count else "All is well.")
    sys.exit(2 if fault_count else 0)


def _check_project(root: Path, app: str, job_directory: Path) -> Iterator[Finding]:
    """Check the BOINC project in *root*, and its access to *job_directory* if that is one."""
    # Imported here because only --project needs these modules.
    from pyboinc.cli import doctor_permissions, doctor_project, doctor_web, doctor_work

    try:
        project = doctor_project.InspectedProject(root, app)
    except (PyboincError, OSError) as error:
        yield Finding.fault(f"{root} cannot be read as a BOINC project", str(error))
        return
    yield Finding.ok(f"the project {project.root}, for the app {app}")
    membership = doctor_permissions.check_this_user(project)
    yield membership
    if membership.status is Status.FAULT:
        return
    checks = doctor_project.CHECKS, doctor_web.CHECKS, doctor_work.CHECKS, doctor_permissions.CHECKS
    for check in chain(*checks):
        yield from check(project)
    if _is_job_directory(job_directory):
        yield from doctor_permissions.check_job_directory(project, job_directory)


def _is_job_directory(path: Path) -> bool:
    return (path / "new").is_dir() or (path / "app_master.py").is_file()
