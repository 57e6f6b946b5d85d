"""What a program calls: pyboinc_call and pyboinc_master."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any

from pyboinc.app.partial_import import check_master_may_start
from pyboinc.backends import Failure
from pyboinc.errors import ConfigurationError, JobsFailed
from pyboinc.master.caller import Caller, absolute_path, find_caller
from pyboinc.master.calls import current_calls
from pyboinc.master.exits import explain_disk_error, show_errors_briefly
from pyboinc.master.handlers import check_functions
from pyboinc.master.master import Handler, Master
from pyboinc.reuse.listener import LISTENER
from pyboinc.reuse.program_reads import PROGRAM_READS

_masters: dict[Path, Master] = {}
"""The master of each job directory, which is kept for the next phase of the program."""


def pyboinc_call(slave: str, input: Any, **limits: Any) -> int:
    """Call the program *slave* with *input* on some volunteer's computer; return the job's index.

    *slave* is a file name in the job directory.  *input* is an object of a class that the slave can
    import, such as a dataclass; numpy arrays may be in it.  Keywords set limits of this job:
    ``delay_bound`` (s), ``max_errors``, ``quorum``, ``priority``, ``memory`` (bytes), ``disk``
    (bytes), ``fpops`` (floating-point operations, estimated).

    Only make_calls, handle_result and handle_error may call this function.  It raises
    :class:`~pyboinc.errors.EncodeError` if the input can not travel, and names the attribute.  It
    raises :class:`~pyboinc.errors.ConfigurationError` for an unknown slave or limit.
    """
    calls = current_calls()
    if calls is None:
        show_errors_briefly()
        raise ConfigurationError(
            "pyboinc_call was called outside make_calls and handle_result; "
            "call it in the functions that you give to pyboinc_master, and give these by name: "
            "make_calls, not make_calls()"
        )
    with LISTENER.paused():
        return calls.record_call(slave, input, limits)


def pyboinc_master(
    make_calls: Callable[[], object],
    handle_result: Handler,
    handle_error: Callable[[Failure], object] | None = None,
    *,
    directory: str | os.PathLike[str] | None = None,
    **settings: Any,
) -> None:
    """Let volunteers' computers do the jobs of *make_calls*; give each output to *handle_result*.

    *make_calls()* makes the calls.  It is called once, and again if the program has changed, or has
    other arguments, or reads other files.  Then a call with the input of an earlier job keeps its
    result.  If it changes variables, these have the same values in later runs.

    *handle_result(output)*, or *handle_result(output, job)*, is called once for each job in every
    run of the master.  After a restart earlier results come first, in the recorded order.

    *handle_error(failure)* is called for a job that can not be done.  Without it all other jobs are
    finished first, and then :class:`~pyboinc.errors.JobsFailed` is raised.

    *directory* is the job directory; the default is the folder of the master program.  Other
    keywords are settings, which win over flags, environment and ``pyboinc.toml``.

    A program may call this function again, also if it has caught a JobsFailed.  Each call is a
    phase, and a restart replays all phases in order.  In a notebook each call is a run of its own.
    """
    check_master_may_start()
    with LISTENER.paused():
        show_errors_briefly()
        _refuse_nested_master()
        check_functions(make_calls, handle_result, handle_error)
        caller = find_caller()
        if caller.program is None:
            PROGRAM_READS.forget()
        path = _job_directory(directory, caller)
        master = _open_master(path, settings, caller)
        try:
            master.run(make_calls, handle_result, handle_error)
        except JobsFailed:
            raise  # all other results are handled, so a program that catches this may go on
        except BaseException as error:
            with closing(_masters.pop(path).directory) as job_directory:
                explain_disk_error(error, job_directory)
            raise


def _refuse_nested_master() -> None:
    if current_calls() is not None:
        raise ConfigurationError(
            "pyboinc_master was called inside make_calls or a handler of another one; call it "
            "when that has returned, as the next phase"
        )


def _job_directory(directory: str | os.PathLike[str] | None, caller: Caller) -> Path:
    if directory is not None:
        return absolute_path(directory)
    return caller.program.parent if caller.program is not None else Path.cwd()


def _open_master(path: Path, settings: Mapping[str, Any], caller: Caller) -> Master:
    """Return the program's master in the job directory *path*, which is the same for all phases.

    There are two exceptions.  If executors have used the directory since the last phase, they have
    changed the batch there, and a new master opens it again.  And each run of a notebook's cell has
    a master of its own.
    """
    had_executors = _wait_for_executors(path)
    if path in _masters and _masters[path].caller.run is not caller.run:
        _masters.pop(path).directory.close()
    if path in _masters and had_executors and _masters[path].directory.was_changed():
        earlier = _masters.pop(path)
        earlier.directory.close()
        _masters[path] = Master(path, earlier.arguments, caller, follows_executors=True)
    if path not in _masters:
        _masters[path] = Master(path, settings, caller)
    elif settings:
        raise ConfigurationError(
            "only the first pyboinc_master of a program takes settings; "
            f"move {', '.join(sorted(settings))} there"
        )
    return _masters[path]


def _wait_for_executors(path: Path) -> bool:
    """Let the program's executors in *path* end their calls; return whether there were any."""
    session = sys.modules.get("pyboinc.executor.session")  # imported only if there are executors
    return session is not None and session.finish_at(path)
