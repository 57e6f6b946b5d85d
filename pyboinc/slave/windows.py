"""What a task needs from Windows; :mod:`pyboinc.slave.posix` has the same for Linux and macOS.

The launcher that has started this Python (``launcher.c``) holds the slot's lock, and all that the
slave starts is in one job object with this process.
"""

from __future__ import annotations

import ctypes
import io
import mmap
import os
import sys
import time

assert sys.platform == "win32"  # otherwise mypy checks this file for other systems, too

_FILE_MAP_READ_WRITE = 0x6  # FILE_MAP_READ | FILE_MAP_WRITE
_SYNCHRONIZE = 0x100000
_QUERY_INFORMATION = 0x1000  # PROCESS_QUERY_LIMITED_INFORMATION
_SNAP_PROCESSES = 2  # TH32CS_SNAPPROCESS
_WAIT_TIMEOUT = 0x102
_ACCESS_DENIED = 5

_kernel = ctypes.WinDLL("kernel32", use_last_error=True)
_kernel.OpenFileMappingW.restype = ctypes.c_void_p
_kernel.OpenProcess.restype = ctypes.c_void_p
_kernel.CreateToolhelp32Snapshot.restype = ctypes.c_void_p
_kernel.Process32First.argtypes = [ctypes.c_void_p, ctypes.c_void_p]
_kernel.Process32Next.argtypes = [ctypes.c_void_p, ctypes.c_void_p]
_kernel.CloseHandle.argtypes = [ctypes.c_void_p]
_kernel.WaitForSingleObject.argtypes = [ctypes.c_void_p, ctypes.c_uint32]
_kernel.K32GetProcessMemoryInfo.argtypes = [ctypes.c_void_p, ctypes.c_void_p, ctypes.c_uint32]


def parent_pid() -> int:
    """Return 0: this process ends with the launcher, so it need not look whether that is there."""
    return 0


def run_child() -> int | None:
    """Return None in the process that is to run the slave.

    If that has failed, the launcher starts another one, to tell the client.  There return how the
    slave has ended: its exit status, or the number of Windows' exception.
    """
    status = os.environ.get("PYBOINC_SLAVE_ENDED")
    return None if status is None else int(status)


def shared_memory(slot: str, name: str, size: int) -> mmap.mmap:
    """Return the memory that a task in *slot* shares with its client, which calls it *name*.

    Raises ``FileNotFoundError`` if there is none.
    """
    return mmap.mmap(-1, size, tagname=_full_memory_name(name))


def _full_memory_name(name: str) -> str:
    """Return the name by which Windows has the shared memory *name*."""
    for full_name in (f"Global\\shm_{name}", f"shm_{name}"):  # the first if the client is a service
        handle = _kernel.OpenFileMappingW(_FILE_MAP_READ_WRITE, False, full_name)
        if handle:
            _kernel.CloseHandle(handle)
            return full_name
    raise FileNotFoundError(name)


def lock(path: str) -> None:
    """Leave the lock file *path* to the launcher, which took it before it unpacked Python."""


def is_alive(process: int) -> bool:
    handle = _kernel.OpenProcess(_SYNCHRONIZE, False, process)
    if not handle:
        return ctypes.get_last_error() == _ACCESS_DENIED  # there it is, and it is another user's
    try:
        return bool(_kernel.WaitForSingleObject(handle, 0) == _WAIT_TIMEOUT)
    finally:
        _kernel.CloseHandle(handle)


class _ProcessEntry(ctypes.Structure):
    """PROCESSENTRY32: a process in the list of all."""

    _fields_ = (
        ("size", ctypes.c_uint32),
        ("usage", ctypes.c_uint32),
        ("process", ctypes.c_uint32),
        ("heap", ctypes.c_size_t),
        ("module", ctypes.c_uint32),
        ("threads", ctypes.c_uint32),
        ("parent", ctypes.c_uint32),
        ("priority", ctypes.c_int32),
        ("flags", ctypes.c_uint32),
        ("name", ctypes.c_char * 260),
    )


def memory_used() -> int:
    """Return the bytes of memory that this process and its descendants have now."""
    children: dict[int, list[int]] = {}
    entry = _ProcessEntry(ctypes.sizeof(_ProcessEntry))
    processes = _kernel.CreateToolhelp32Snapshot(_SNAP_PROCESSES, 0)
    more = _kernel.Process32First(processes, ctypes.byref(entry))
    while more:
        children.setdefault(entry.parent, []).append(entry.process)
        more = _kernel.Process32Next(processes, ctypes.byref(entry))
    _kernel.CloseHandle(processes)
    used, family = 0, [os.getpid()]
    while family:
        process = family.pop()
        used += _memory_of(process)
        family += children.pop(process, ())  # a number may be that of a parent that is gone
    return used


def _memory_of(process: int) -> int:
    # PROCESS_MEMORY_COUNTERS: its own size and the faults, then the most and the present bytes.
    counters = (ctypes.c_size_t * 9)(ctypes.sizeof(ctypes.c_size_t * 9))
    handle = _kernel.OpenProcess(_QUERY_INFORMATION, False, process)
    if not handle:
        return 0  # it has just ended
    _kernel.K32GetProcessMemoryInfo(handle, counters, ctypes.sizeof(counters))
    _kernel.CloseHandle(handle)
    return counters[2]


class ProcessGroup:
    """This process and those that the slave starts: they are paused and ended together."""

    def __init__(self) -> None:
        self._launcher: tuple[int, int] | None = None

    def create(self) -> None:
        """Find the launcher, which can pause all of them."""
        import msvcrt

        if isinstance(sys.stderr, io.TextIOWrapper):
            sys.stderr.reconfigure(newline="\n")  # a master tells the same failures by their text
        pipes = [int(number) for number in os.environ.get("PYBOINC_SLOT_HOLD", "").split()]
        for pipe in pipes:
            os.set_handle_inheritable(pipe, False)
        if pipes:
            ask, answer = pipes
            self._launcher = msvcrt.open_osfhandle(ask, 0), msvcrt.open_osfhandle(answer, 0)

    def cpu_time(self) -> float:
        """Return the CPU time of all of them so far."""
        # JOBOBJECT_BASIC_ACCOUNTING_INFORMATION of their job: user's and kernel's time come first.
        times = (ctypes.c_int64 * 6)()
        _kernel.QueryInformationJobObject(None, 1, times, ctypes.sizeof(times), None)
        return max(time.process_time(), (times[0] + times[1]) * 1e-7)

    def pause(self, seconds: float, name: str, client: int) -> None:
        """Pause all of them until the *client* gives an order, or is gone.

        The launcher does it, because a thread that pauses all others would soon wait for one of
        them.  It looks into the shared memory called *name*; *seconds* are for other systems.
        """
        if self._launcher is None:  # a program that somebody has started by hand in a slot
            time.sleep(seconds)
            return
        ask, answer = self._launcher
        os.write(
            ask, client.to_bytes(4, "little") + _full_memory_name(name).encode().ljust(60, b"\0")
        )
        os.read(answer, 1)

    def end(self) -> None:
        """Do nothing: what the slave has started ends with the launcher."""
