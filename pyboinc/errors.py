"""Defines PyBOINC's exceptions, and the exit code of a program that does not catch each of them.

All classes derive from :class:`PyboincError`, except :class:`NoMasterHere`.

Each message says what failed, why, and what to do next.  Most classes also derive from a built-in
exception, such as ``ValueError``, so that programs can catch them without importing them.

This file is sent to volunteers, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:  # Failure is not available on hosts, so import it only for type checkers
    from pyboinc import Failure


class PyboincError(Exception):
    """The base class of PyBOINC's errors.

    ``exit_code`` is the exit status of a program that does not catch the error, once it has started
    a master or a pool.  For example::

        try:
            pyboinc_master(make_calls, handle_result)
        except PyboincError as error:
            print(error, error.exit_code)
    """

    exit_code = 1


class ConfigurationError(PyboincError, ValueError):
    """A setting, flag, backend or fault is unknown, or has an invalid value.

    For example, ``pyboinc_master(make_calls, handle_result, quorum=0)`` raises it.
    """

    exit_code = 2


class EncodeError(PyboincError, TypeError):
    """A value cannot be serialized, so it cannot be sent to or from a slave.

    For example, an input that contains an open file raises it.  ``path`` says where in the value
    the offending part is.  ``reason`` says what is wrong and what to send instead, and ``problem``
    is the same text without the advice.
    """

    exit_code = 2

    def __init__(self, message: str, path: str = "", reason: str = "", problem: str = "") -> None:
        super().__init__(message)
        self.path = path
        self.reason = reason
        self.problem = problem or reason


class RejectedResult(PyboincError, ValueError):
    """An output is malformed or unsafe to load, for example because it is over the size limit.

    ``reason`` says why it was rejected.  ``offset`` is the position of the offending byte, if
    known.
    """

    def __init__(self, reason: str, offset: int | None = None) -> None:
        where = "" if offset is None else " (at byte %d)" % offset
        super().__init__(reason + where)
        self.reason = reason
        self.offset = offset


class RejectedArchive(PyboincError, ValueError):
    """A slave's archive is not signed with the project's key, or a key file is invalid.

    For example, a host raises it for an archive that was changed after it had been signed.
    """

    exit_code = 2


class RejectedRequest(PyboincError, ValueError):
    """An HTTP request to a served project or a lab, from a BOINC client or a master, is invalid.

    For example, a scheduler request that is cut off raises it in the server.
    """


class SlaveError(PyboincError, RuntimeError):
    """A slave program used the library in a way that cannot work.

    For example, calling ``pyboinc_return_output`` twice raises it.
    """


class NoMasterHere(BaseException):
    """``pyboinc_master`` was called where it must not submit jobs, such as in a slave.

    This happens when a slave imports a function from the master's file, whose last lines call
    ``pyboinc_master``.  The error stops the import at that call, when everything above it is
    already defined.  It is not an ``Exception``, because a program with ``except Exception`` would
    otherwise continue as if it had results.
    """


class JobDirectoryError(PyboincError, OSError):
    """The job directory cannot be used, for example because it is read-only or full.

    Moving the directory while its master is running also causes it.
    """

    exit_code = 2


class DirectoryBusy(JobDirectoryError):
    """Another master is running in this job directory.

    For example, starting ``python app_master.py`` in two terminals raises it in the second.
    """

    exit_code = 3


class DirectoryDamaged(JobDirectoryError):
    """A file in the job directory is corrupt: it differs from what PyBOINC wrote.

    For example, resuming a batch after ``.pyboinc/run.json`` was deleted raises it.
    """


class CheckpointMismatch(PyboincError, ValueError):
    """The batch in the job directory was made by another program, or by a newer PyBOINC.

    For example, it is raised if you edit the slave and run the master again, without saying with
    ``--trust-old-results`` or ``--fresh`` what should happen to the stored results.  It is also
    raised in a copy of a job directory, unless you pass ``--accept-copy`` or ``--fresh``.
    """

    exit_code = 4


class ReplayMismatch(CheckpointMismatch):
    """A restarted program submitted a job that differs from the one recorded earlier.

    For example, a handler that puts the current time into a new job's input causes it.
    """


class JobsFailed(PyboincError):
    """Some jobs failed permanently.  The message shows each distinct cause once.

    ``failures`` is a tuple with one :class:`pyboinc.Failure` for each of these jobs::

        try:
            pyboinc_master(make_calls, handle_result)
        except JobsFailed as error:
            print([failure.index for failure in error.failures])
    """

    def __init__(self, message: str, failures: tuple[Failure, ...] = ()) -> None:
        super().__init__(message)
        self.failures = failures


class FirstJobsFailed(PyboincError):
    """The first jobs all failed in the same way, so the rest wait until the cause is fixed.

    For example, a slave with a misspelled import causes it.
    ``failures`` is the tuple of :class:`pyboinc.Failure` objects of the jobs that were tried.
    """

    def __init__(self, message: str, failures: tuple[Failure, ...] = ()) -> None:
        super().__init__(message)
        self.failures = failures


class BackendError(PyboincError, RuntimeError):
    """The lab or project that runs the jobs cannot be reached, or does not answer.

    For example, ``python app_master.py --lab`` raises it for a new batch if the lab is down.
    """

    exit_code = 3


class Interrupted(PyboincError, KeyboardInterrupt):
    """The user pressed Ctrl-C.  Finished results are saved, and the same command resumes.

    For example, a program can catch it around ``pyboinc_master`` to print its partial results.
    """

    exit_code = 130


def master_only_error(name: str) -> BaseException:
    """Return the error for a slave that has called *name*, a function or class for masters."""
    starts_master = name in ("pyboinc_master", "Executor", "Pool", "ProcessPoolExecutor")
    kind = NoMasterHere if starts_master else PyboincError
    return kind(
        name + " is for a master program, and was called in a slave, or in a module that a "
        "slave imports; move what both need into a separate module"
    )
