"""The request to run an instance, which is passed on from process to process."""

from __future__ import annotations


class RunRequest:
    """One instance to run: what, where and within which limits.

    ``name`` is the result's name, ``archive`` the path of the zip with the program ``slave``, and
    ``input`` the encoded input.  The instance runs in the directory ``slot``, which is emptied
    first unless the same instance has begun there before.  Paths are absolute.

    ``time_limit`` is in seconds of wall time; ``memory``, ``disk`` and ``max_output`` are in bytes.

    ``fault`` is what the slave does wrong, if anything (``slave_faults.KINDS``), and ``salt``
    chooses in which way.  A slave that is ``suspended`` stands still for a while.

    ``sent`` is the time at which the project sent the instance (s, by the project's clock).  The
    slot recognises the instance by it.
    """

    # This is no dataclass, because importing that module would take longer than all else that a
    # fork server does at its start.
    def __init__(
        self,
        name: str,
        slot: str,
        archive: str,
        slave: str,
        input: bytes,
        time_limit: float,
        memory: float,
        disk: float,
        max_output: int,
        fault: str | None = None,
        salt: int = 0,
        suspended: bool = False,
        sent: float = 0.0,
    ) -> None:
        self.name = name
        self.slot = slot
        self.archive = archive
        self.slave = slave
        self.input = input
        self.time_limit = time_limit
        self.memory = memory
        self.disk = disk
        self.max_output = max_output
        self.fault = fault
        self.salt = salt
        self.suspended = suspended
        self.sent = sent

    @property
    def program_folder(self) -> str:
        """The directory with the unpacked files of the archive, which all its runs share."""
        return self.archive.removesuffix(".zip")
