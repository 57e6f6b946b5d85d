"""Defines the two functions that a master program calls: pyboinc_call and pyboinc_master.

Importing this module starts recording which files the program writes, gives a resumed run its
random numbers again, and removes PyBOINC's flags from ``sys.argv``.  The engine is loaded only
when ``pyboinc_master`` is called.
"""

from __future__ import annotations

import atexit
import os
import sys
from collections.abc import Callable, Iterable
from pathlib import PurePath
from typing import TYPE_CHECKING, Any, Never, Unpack

from pyboinc import config
from pyboinc.config.keywords import LimitKeywords, SettingKeywords
from pyboinc.errors import ConfigurationError
from pyboinc.master.exits import show_errors_briefly, warn_of_forgotten_master
from pyboinc.reuse.program_files import PROGRAM_FILES, start_recording
from pyboinc.reuse.runs.start import prepare_run
from pyboinc.shipping.analysis.stdlib_shadowing import unshadowed_imports
from pyboinc.shipping.validation.slave_modules import check_master_may_start
from pyboinc.utils.introspection.user_code import main_file

if TYPE_CHECKING:
    from pyboinc.jobs.backend_api import Failure
    from pyboinc.master.outcome_handling import Handler

# A program may write files, draw random numbers and parse its arguments long before it calls
# pyboinc_master.  Its import of that function is the only earlier chance to prepare for that.
start_recording()
prepare_run()
config.strip_flags_from_argv()

atexit.register(warn_of_forgotten_master, main_file())  # at exit, Python has forgotten the file


def pyboinc_call(
    slave: str,
    input: Any,
    *surplus: Never,
    include: Iterable[PurePath | str] | PurePath | None = None,
    **limits: Unpack[LimitKeywords],
) -> int:
    """Run the program *slave* with *input* on a volunteer's computer; return the job's index.

    *slave* is a file name in the job directory.  *input* is a value such as a number, a numpy
    array or an instance of a class that the slave can import.  Keywords set this job's limits:
    ``delay_bound`` (s), ``max_errors``, ``quorum``, ``priority``, ``memory`` (bytes), ``disk``
    (bytes), ``fpops`` (floating-point operations, estimated), ``cores``, ``gpus``, ``gpu_memory``
    (bytes).  *include* names files in the job directory that only this job needs; they are sent
    only to its hosts.

    Only make_calls, handle_result and handle_error may call this function.  It raises
    :class:`~pyboinc.errors.EncodeError`, naming the attribute, if the input cannot be serialised,
    and :class:`~pyboinc.errors.ConfigurationError` for an unknown slave or limit.

    For example::

        def make_calls():
            for number in range(100):
                pyboinc_call("app_slave.py", Input(number), quorum=2)
    """
    if surplus:
        raise TypeError(
            f"pyboinc_call takes one input, not {1 + len(surplus)}; put them into a tuple or a "
            f"dataclass, as in pyboinc_call({slave!r}, (a, b))"
        )
    from pyboinc.master.calls import current_calls  # a running master has loaded it

    calls = current_calls()
    if calls is None:
        show_errors_briefly()
        raise ConfigurationError(
            "pyboinc_call was called outside make_calls and handle_result; "
            "call it in the functions that you give to pyboinc_master, and pass those by name: "
            "make_calls, not make_calls()"
        )
    with PROGRAM_FILES.paused():
        return calls.record_call(slave, input, limits, include)


def pyboinc_master(
    make_calls: Callable[[], object],
    handle_result: Handler,
    handle_error: Callable[[Failure], object] | None = None,
    *,
    directory: str | os.PathLike[str] | None = None,
    **settings: Unpack[SettingKeywords],
) -> None:
    """Run the jobs of *make_calls* on volunteers' computers; pass each output to *handle_result*.

    *make_calls()* creates the jobs.  A run that resumes an interrupted one skips it, and restores
    the variables that it has set.  Any other run calls it again (see ``pyboinc docs reruns``).  A
    call with the same slave and input as an earlier job then gets that job's result.

    *handle_result(output)*, or *handle_result(output, job)*, is called once per successful job in
    every run of the master.  After a restart, earlier results come first, in the recorded order.

    *handle_error(failure)* is called for a job that has failed permanently.  If it is omitted, all
    other jobs are finished first, and then :class:`~pyboinc.errors.JobsFailed` is raised.
    But if the first jobs all fail in the same way, the run stops early with
    :class:`~pyboinc.errors.FirstJobsFailed`.

    *directory* is the job directory, by default the one that contains the master program.  Other
    keywords are settings, which override flags, the environment and ``pyboinc.toml``.

    A program may call this function again, even after catching JobsFailed.  Each call is a *phase*,
    and a restart replays all phases in order.  Only the first phase takes settings.  In a notebook,
    each call is a separate run.

    For example::

        outputs = []
        pyboinc_master(make_calls, outputs.append)
    """
    atexit.unregister(warn_of_forgotten_master)
    # This raises if a slave is importing the master program.
    check_master_may_start()
    # What PyBOINC itself writes is not the program's doing.
    with PROGRAM_FILES.paused():
        show_errors_briefly()
        if type(sys.modules["os"]).__module__.startswith("pyfakefs."):
            raise ConfigurationError(
                "pyboinc_master cannot run on the files of pyfakefs, which its jobs do not see; "
                "call fs.pause() first, or use the fixture pyboinc_project"
            )
        with unshadowed_imports():
            from pyboinc.master.phases import run_phase

        run_phase(make_calls, handle_result, handle_error, directory, settings)
