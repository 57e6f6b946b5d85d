"""Keeps the module names of earlier releases working.

Users' programs, third parties' backends, stored pickles, the scripts of a BOINC project's daemons,
and servers that were started before an upgrade still use them::

    from pyboinc.project import transition
    python -m pyboinc.administration.validate ...

``import pyboinc`` installs the finder.  PyBOINC's own code uses only the current names.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec

TYPE_CHECKING = False  # importing `typing` would slow down the start of each job
if TYPE_CHECKING:
    from types import CodeType, ModuleType

_PREFIX = "pyboinc."

_SPLIT_OFF = {
    "backends.boinc.checks": (
        "job_needs permissions project_checks public_addresses quorum_check diagnoses"
    ),
    "backends.boinc.configuration": (
        "app_cores app_versions daemon_config gpu_app job_limit plan_classes xml_elements"
    ),
    "backends.boinc.files": "archives file_usage large_files staging",
    "backends.boinc.queries": (
        "attempt_listing host_activity host_gpus hosts job_counts measured_columns results"
    ),
    "backends.boinc.scheduling": (
        "backup_rows held_jobs job_sizes limit_stops missing_programs queue_window raised_limits "
        "stuck_jobs"
    ),
    "lab.admin": "administration backup commands systemd_unit withdrawal",
    "lab.hosts": (
        "account_manager attachments computer_trouble computers manager_routes office_login"
    ),
    "lab.members": (
        "access_keys large_uploads master_api master_requests master_schema master_session "
        "upload_check"
    ),
    "lab.monitoring": "dashboard load_history monitor overview status status_text",
    "lab.packages": (
        "conda_channel conda_programs conda_repacking platform_packages "
        "program_packages requirement_resolver software system_versions version_builder "
        "wheel_selection wheel_store"
    ),
    "master.reporting": (
        "failure_advice failures_text first_jobs forgotten_master late_changes missed_files_check "
        "next_command notes progress slave_reports terminal_bar"
    ),
    "master.resuming": (
        "changed_slaves phase_calls program_variables remembered_settings run_comparison uncalled "
        "doubled_results"
    ),
    "reuse.keys": (
        "array_memory calling_code compiled_code function_keys hashing object_keys stand_ins "
        "package_versions"
    ),
    "reuse.variables": (
        "process_settings random_states reachable_variables variable_changes variable_values"
    ),
    "server.scheduler.files": (
        "archive_signing catalogue keys large_downloads offered_versions stalled_uploads "
        "upload_handler"
    ),
    "server.scheduler.protocol": "scheduler_reply scheduler_request tag_scanner upload_request",
    "slave.calls.files": "call_files input_files output_patterns written_files",
    "slave.calls.observers": (
        "call_observer commands file_writes missed_files missed_programs shared_directories "
        "shell_text unsent_files unsent_variables"
    ),
    "slave.calls.results": (
        "call_messages call_report call_results calls_output log_records log_values "
        "printed_output result_refusals"
    ),
    "worker.reads": "call_stack directory_watcher read_entries read_kinds read_recorder",
}
"""The modules that have moved into each of these packages from its parent."""

MOVED_MODULES = {
    "analysis": "shipping.analysis",
    "app_versions": "shipping.app_versions",
    "archive": "shipping.archive",
    "backend_api": "jobs.backend_api",
    "batch_database": "server.batch_database",
    "credentials": "utils.credentials",
    "faults": "config.faults",
    "filesystem": "utils.filesystem",
    "introspection": "utils.introspection",
    "jobdir": "jobs.jobdir",
    "messages": "utils.messages",
    "parsing": "utils.parsing",
    "project": "jobs.project",
    "validation": "shipping.validation",
    "administration": "backends.boinc.setup",
    "backends.attempts": "jobs.backend_api.attempts",
    "backends.boinc.queries.attempt_listing": "backends.boinc.queries.results",
    "backends.boinc.queries.measured_columns": "backends.boinc.queries.results",
    "backends.causes": "jobs.backend_api.causes",
    "backends.client_stderr": "jobs.backend_api.client_stderr",
    "backends.jobs": "jobs.backend_api.attempts jobs.backend_api.jobs",
    "backends.large_file_rules": "jobs.backend_api.large_file_rules",
    "backends.local.paused_server": "backends.local.server_link",
    "backends.local.server": "server.emulated.server",
    "backends.measurements": "jobs.backend_api.measurements",
    "backends.pace": "jobs.backend_api.pace",
    "backends.served.client_keeper": "server.serve.client_supervisor",
    "backends.served.server": "server.serve.server",
    "backends.waiting": "jobs.backend_api.waiting",
    "codec.replacement_hints": "codec.explain",
    "executor.cache.checked_files": "executor.cache.spot_checks",
    "executor.cache.command_directories": "executor.cache.change_finder",
    "executor.dispatch.provisional_jobs": "executor.dispatch.remote_queue",
    "executor.local.recording.leftover_threads": "executor.local.recording.call_recorder",
    "executor.local.recording.unobserved_files": "executor.local.recording.inotify_watcher",
    "executor.local.recording.unwatched_files": "executor.local.recording.polling_watcher",
    "executor.local.shared_arguments": "executor.local.call_pickler",
    "executor.local.spawning.per_process_values": "executor.local.spawning.program_import",
    "executor.local.spawning.unnamed_settings": "executor.local.spawning.program_state",
    "executor.private_files": "executor",
    "executor.remote.results.imitated_lines": "executor.remote.results.messages",
    "executor.remote.results.installations": "executor.remote.results.destinations",
    "executor.remote.shared_appends": "executor.remote.call_review",
    "executor.remote.trials.early_exit": "executor.remote.trials.sandbox_records",
    "executor.remote.trials.imported_variables": "executor.remote.trials.sandbox_records",
    "executor.remote.trials.leftovers": "executor.remote.trials.comparison",
    "executor.remote.trials.path_records": "executor.remote.trials.sandbox_records",
    "lab.fetched_outputs": "lab.lab_batch",
    "lab.hosts.computer_trouble": "lab.monitoring.status",
    "lab.members.upload_check": "lab.members.master_api",
    "master.reporting.forgotten_master": "master.exits",
    "server.batch.memory_reservation": "server.batch.jobs",
    "server.batch_database.attempt_listing": "server.batch_database.attempts_from_rows",
    "server.emulated.gpu_reservations": "server.emulated.instances",
    "server.emulated.master_link": "server.emulated.server",
    "server.emulated.rounds": "server.emulated.reporter",
    "slave.calls.files.leftover_files": "slave.calls.recovery",
    "slave.calls.leftover_files": "slave.calls.recovery",
    "slave_volunteer": "slave.volunteer",
    "worker.inherited_files": "executor.inherited_files",
    "worker.own_files": "executor.own_files",
    **{
        f"{package.rpartition('.')[0]}.{module}": f"{package}.{module}"
        for package, modules in _SPLIT_OFF.items()
        for module in modules.split()
    },
}
"""Maps a former name below ``pyboinc`` to the current one, or to several if it has been split.

A package's entry also covers its modules.
"""


def current_names(name: str) -> list[str]:
    """Return the modules that replace the module *name*; none if that has not moved.

    >>> current_names("pyboinc.project.states")
    ['pyboinc.jobs.project.states']
    """
    moved = name[len(_PREFIX) :] if name.startswith(_PREFIX) else ""
    while moved and moved not in MOVED_MODULES:
        moved = moved.rpartition(".")[0]
    rest = name[len(_PREFIX + moved) :]
    return [_PREFIX + current + rest for current in MOVED_MODULES.get(moved, "").split()]


class _AliasImporter:
    """Imports a former name as the current module, or as the union of its parts."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        # While a pool's job runs, its archive's PyBOINC hides this one, and may have the old names.
        if __name__ not in sys.modules or not (names := current_names(name)):
            return None
        from importlib.util import find_spec  # slow to import

        if (current := find_spec(names[-1])) is None:
            return None
        is_package = current.submodule_search_locations is not None
        return ModuleSpec(name, self, is_package=is_package)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an empty module."""

    def exec_module(self, module: ModuleType) -> None:
        parts = [import_module(name) for name in current_names(module.__name__)]
        if len(parts) == 1:  # the same object, so that patching it by either name works
            sys.modules[module.__name__] = parts[0]
            return
        own = dict(vars(module))
        for part in parts:
            vars(module).update(vars(part), **own)

    def get_code(self, name: str) -> CodeType:
        """Return what ``python -m`` runs."""
        arguments = f"{current_names(name)[-1]!r}, run_name='__main__', alter_sys=True"
        return compile(f"import runpy; runpy.run_module({arguments})", f"<{name}>", "exec")


def install() -> None:
    # It comes first, because Python would take a leftover __pycache__ for a namespace package.
    sys.meta_path.insert(0, _AliasImporter())
