"""PyBOINC's exceptions, each with the exit code that it gives a program that does not catch it.

All classes derive from :class:`PyboincError`, except :class:`NoMasterHere`.

Each message names the object, the cause and the next step.  Most classes also derive from a
built-in exception, such as ``ValueError``, so that programs can catch them without importing them.

This file is sent to volunteers, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:  # only masters have this class
    from pyboinc import Failure


class PyboincError(Exception):
    """The base class of PyBOINC's errors.

    ``exit_code`` is the exit status of a program that does not catch the error.
    """

    exit_code = 1


class ConfigurationError(PyboincError, ValueError):
    """An unknown setting, flag, backend or fault, or an invalid value for one."""

    exit_code = 2


class EncodeError(PyboincError, TypeError):
    """A value that cannot be sent to or from a slave; ``path`` says where, and ``reason`` why.

    ``problem`` is the reason without the advice on what to send instead.
    """

    exit_code = 2

    def __init__(self, message: str, path: str = "", reason: str = "", problem: str = "") -> None:
        super().__init__(message)
        self.path = path
        self.reason = reason
        self.problem = problem or reason


class RejectedResult(PyboincError, ValueError):
    """Bytes that the safe loader refused, with the ``reason`` and the byte ``offset``."""

    def __init__(self, reason: str, offset: int | None = None) -> None:
        where = "" if offset is None else " (at byte %d)" % offset
        super().__init__(reason + where)
        self.reason = reason
        self.offset = offset


class RejectedArchive(PyboincError, ValueError):
    """A slave's archive that is not signed by the project's key, or an invalid key file."""

    exit_code = 2


class RejectedRequest(PyboincError, ValueError):
    """An HTTP message to a served project that is not a valid request from a BOINC client."""


class SlaveError(PyboincError, RuntimeError):
    """A slave program used the library in a way that cannot work."""


class NoMasterHere(BaseException):
    """``pyboinc_master`` was called where it must not submit jobs, such as in a slave.

    This happens when a slave imports a function from the master's file, whose last lines call
    ``pyboinc_master``.  The error stops the import with everything above the call defined.  It is
    not an ``Exception``, because a program with ``except Exception`` would run on without results.
    """


class JobDirectoryError(PyboincError, OSError):
    """The job directory cannot be used: read-only, full, moved, not a directory."""

    exit_code = 2


class DirectoryBusy(JobDirectoryError):
    """Another master is running in this job directory."""

    exit_code = 3


class DirectoryDamaged(JobDirectoryError):
    """A file of the job directory is not what PyBOINC wrote."""


class CheckpointMismatch(PyboincError, ValueError):
    """The checkpoint on disk was made by another program, or by a newer PyBOINC."""

    exit_code = 4


class ReplayMismatch(CheckpointMismatch):
    """A restarted program submitted a job that differs from the one recorded earlier."""


class JobsFailed(PyboincError):
    """Some jobs failed for good; the message shows each distinct cause once.

    ``failures`` is the tuple of :class:`pyboinc.Failure` objects, one for each job.
    """

    def __init__(self, message: str, failures: tuple[Failure, ...] = ()) -> None:
        super().__init__(message)
        self.failures = failures


class FirstJobsFailed(PyboincError):
    """The first jobs all failed in the same way, so the rest wait until the cause is fixed.

    ``failures`` is the tuple of :class:`pyboinc.Failure` objects of the jobs that were tried.
    """

    def __init__(self, message: str, failures: tuple[Failure, ...] = ()) -> None:
        super().__init__(message)
        self.failures = failures


class BackendError(PyboincError, RuntimeError):
    """The project behind the backend cannot be reached or does not answer."""

    exit_code = 3


class Interrupted(PyboincError, KeyboardInterrupt):
    """The user pressed ^C; everything is saved, and the same command resumes."""

    exit_code = 130
