"""Holds the code that differs between operating systems, and says what this system can do.

Other packages ask for a capability, never for the name of the system::

    if system.CAN_FORK:
        ...

* ``descriptors.py``: the files that this process has open.
* ``polling.py``: waits until pipes or sockets are ready.
* ``process_table.py``: other processes, their memory and their threads.
* ``socket_owners.py``: the user at the other end of a local TCP connection.
* ``lifetimes.py``: ends processes when their parent dies.
* ``exit_code.py``: changes the exit code of a Python that is exiting.
* ``storage.py``: durable writes, and facts about file systems.
* ``short_paths.py``: paths that are short enough for a Unix socket.
* ``inotify.py`` and ``overlays.py``: Linux's file events and overlay file systems.
* ``landlock.py``: keeps a process from changing files, on Linux.
* ``task.py``: the processes of a BOINC task on a host (``posix_task.py``, ``windows_task.py``).

The modules that ``shipping/app_versions/slave_half.py`` lists are sent to hosts, and run on Python
3.8.
"""

import sys

NAME = sys.platform
"""Python's name for this system, for messages."""

LINUX = NAME == "linux"  # only for this package's modules

CAN_FORK = LINUX
"""Whether a fork may go on running the user's code, without an ``exec``.

On macOS, system frameworks such as Accelerate may crash or hang in a fork, and any import can load
them.  That is why Python's ``multiprocessing`` spawns its processes there.
"""

CAN_WATCH_FILES = LINUX
"""Whether the kernel reports the files that C libraries and subprocesses open (``inotify.py``)."""

HAS_OVERLAYS = LINUX
"""Whether the kernel has overlay file systems (``overlays.py``).  It may still refuse a mount."""

HAS_SHARED_OBJECTS = LINUX
"""Whether the system's libraries have names such as ``libblas.so.3``."""

HAS_BOINC_SANDBOX = NAME == "darwin"
"""Whether BOINC's client comes in an application bundle, and insists on accounts of its own."""

KERNEL_DIRECTORIES = ("/proc/", "/sys/")
"""The directories in which Linux describes itself.  They never hold the user's data."""

DESCRIPTOR_DIRECTORIES = ("/dev/fd/", "/proc/self/fd/")
"""The directories whose entries stand for this process's open files."""


def can_run_master() -> bool:
    """Whether the system has the process groups and ``flock`` that masters need."""
    return sys.platform != "win32"
