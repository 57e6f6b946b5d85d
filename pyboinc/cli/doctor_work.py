"""Checks of ``pyboinc doctor --project`` for jobs that are not sent, or would fail on hosts."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing

from pyboinc.app import signing
from pyboinc.app.versions import versions_in
from pyboinc.backends.boinc import app_versions
from pyboinc.backends.boinc.app_versions import VersionContents, VersionId
from pyboinc.backends.boinc.batch import BatchState
from pyboinc.backends.boinc.batch_registration import BatchRegistration
from pyboinc.backends.boinc.database import Database
from pyboinc.backends.boinc.setup.registration import AppRegistration, files_match
from pyboinc.backends.boinc.standstill import diagnose_unsent_jobs, oldest_unsent_time
from pyboinc.cli.doctor_checks import Finding
from pyboinc.cli.doctor_project import ProjectFacts
from pyboinc.errors import BackendError, RejectedArchive
from pyboinc.printed import pluralize, shell_quote
from pyboinc.project.states import ServerState
from pyboinc.slave.archive import key_id

_LONG_WAIT_SECONDS = 600
"""Every host should ask for work within this time, so a longer wait needs an explanation."""


def check_waiting_batches(facts: ProjectFacts) -> Iterator[Finding]:
    """Report batches whose jobs are not being sent, and why."""
    if facts.registered is None:
        return
    try:
        with closing(Database(facts.login, timeout=0)) as database:
            yield from _diagnose_batches(facts, database)
    except BackendError as error:
        yield Finding.fault("whether jobs wait can not be told", str(error))


def _diagnose_batches(facts: ProjectFacts, database: Database) -> Iterator[Finding]:
    rows = database.execute(
        "select b.id from batch b where b.name like 'pyboinc-%%' and b.state in %s "
        "and b.app_id=(select id from app where name=%s) and not exists (select * from workunit w "
        "join result r on r.workunitid=w.id where w.batch=b.id and r.server_state=%s) "
        "order by b.id",
        (BatchState.INIT.value, BatchState.IN_PROGRESS.value),
        facts.app,
        int(ServerState.IN_PROGRESS),
    )
    for (batch,) in rows:
        created = oldest_unsent_time(database, int(batch))
        if created is None or time.time() - created < _LONG_WAIT_SECONDS:
            continue
        diagnosis = diagnose_unsent_jobs(database, facts, created)
        if diagnosis is not None:
            minutes = pluralize(int(time.time() - created) // 60, "minute")
            text = f"batch {batch} has waited for {minutes}, and none of its jobs is sent"
            finding = Finding.fault if diagnosis.is_fault else Finding.note
            yield finding(f"{text}: {diagnosis.cause}", diagnosis.remedy)


def check_versions(facts: ProjectFacts) -> Iterator[Finding]:
    """Check that the app versions trust the project's key and have the packages that jobs need."""
    registered = facts.registered
    if registered is None or not registered.versions:
        return
    current = app_versions.read_newest_versions(registered.active, facts)
    yield from _check_keys(facts, registered, current)
    for path in sorted((facts.pyboinc_folder / "batches").glob("*")):
        imports = BatchRegistration.from_bytes(path.read_bytes()).imports
        if missing := app_versions.missing_from_all_versions(imports, current):
            yield Finding.fault(
                f"batch {path.name} imports {', '.join(missing)}, which no app version has",
                app_versions.explain_how_to_add(missing, current, facts.setup_command),
            )


def _check_keys(
    facts: ProjectFacts, registered: AppRegistration, current: list[VersionContents]
) -> Iterator[Finding]:
    """Check that the versions sent to hosts accept code signed with the project's key."""
    apps = facts.root / "apps" / facts.app
    key_file = facts.pyboinc_folder / "public_key"
    try:
        project_key = key_id(signing.read_public_key(key_file))
        code_sign_public = facts.read_code_sign_key()
    except (OSError, RejectedArchive):
        return  # doctor_project.check_keys() reports it
    if not code_sign_public:
        return  # likewise
    installed = {VersionId.of(version): version for version in versions_in(apps)}
    mismatched = []
    for version in current:
        on_disk = installed.get(version.id)
        if on_disk is None:
            continue
        folder = apps / str(on_disk)
        trusts_other_key = version.key_id not in (None, project_key)
        row = registered.versions[version.id]
        if trusts_other_key or not files_match(row, folder, code_sign_public):
            mismatched.append(str(version.id))
    if not mismatched:
        yield Finding.ok(f"volunteers run what the key {project_key} has signed")
        return
    number = app_versions.next_version_text(registered.versions)
    build = shell_quote("pyboinc", "build", "--version", number, "--public-key", key_file)
    yield Finding.fault(
        f"{', '.join(mismatched)}: volunteers have files of another key, and refuse all slaves",
        f"{build}; then: {facts.setup_command} --apps DIR",
    )


CHECKS = (check_versions, check_waiting_batches)
