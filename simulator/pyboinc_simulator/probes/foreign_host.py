"""Makes a probe's process behave like a host that differs from this computer in some traits.

Each trait changes only what the user's code causes, and records where the code met it.  What a C
library does on its own is not changed.
"""

from __future__ import annotations

import builtins
import errno
import io
import math
import os
import re
import shutil
import sys
import time
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any

from pyboinc.slave.files import copy_or_link
from pyboinc.user_code import is_shared_folder, is_users_file
from pyboinc_simulator.probes.observer import Observer, path_of
from pyboinc_simulator.probes.probe import Step, Trait

_INVALID_ON_WINDOWS = re.compile(
    r'.*[<>:"|?*\x00-\x1f].*|.*[. ]|(con|nul|aux|prn|com[1-9]|lpt[1-9])(\..*)?', re.I | re.S
)
_UNIX_MODULES = frozenset({"fcntl", "grp", "pty", "pwd", "resource", "syslog", "termios"})
_UNIX_NAMES = {
    "os": {
        "fork",
        "getloadavg",
        "getuid",
        "killpg",
        "mkfifo",
        "nice",
        "sched_getaffinity",
        "uname",
    },
    "signal": {"SIGALRM", "SIGHUP", "SIGKILL", "SIGUSR1", "SIGUSR2", "alarm", "pause", "setitimer"},
}

_INEXACT_FUNCTIONS = (
    *("exp", "expm1", "log", "log1p", "log2", "log10", "sin", "cos", "tan", "sinh", "cosh", "tanh"),
    *("asin", "acos", "atan", "atan2", "arcsin", "arccos", "arctan", "arctan2"),
    *("erf", "erfc", "gamma", "lgamma", "pow", "power"),
)
"""The functions of ``math`` and numpy whose last bit IEEE 754 leaves to the system's library."""

_CLOCK_JUMP_SECONDS = 3600.0
_MAX_CLOCK_JUMPS = 200


def _is_called_by_user(observer: Observer) -> bool:
    """Whether the function that asks was called directly by the user's code."""
    return observer.is_users(sys._getframe(2))


def _use_other_encoding(observer: Observer) -> None:
    real_open = io.open

    def foreign_open(
        file: Any,
        mode: str = "r",
        buffering: int = -1,
        encoding: Any = None,
        *rest: Any,
        **more: Any,
    ) -> Any:
        if "b" not in mode and encoding in (None, "locale") and observer.location():
            path = path_of(file)
            if path is not None and is_users_file(path):
                observer.record_once(Trait.ENCODING, observer.name_of(path))
                encoding = "cp1252"
        return real_open(file, mode, buffering, encoding, *rest, **more)

    builtins.open = io.open = foreign_open
    # pathlib asks this function for the default, which would be UTF-8 in Python's UTF-8 mode.
    vars(io)["text_encoding"] = lambda encoding, stacklevel=2: encoding or "locale"


class _WithoutUnixNames:
    """Stands for a *module* in the user's code, and lacks what the module lacks on Windows."""

    def __init__(self, module: Any, observer: Observer) -> None:
        vars(self).update(_module=module, _observer=observer)

    def __getattr__(self, name: str) -> Any:
        if name in _UNIX_NAMES[self._module.__name__]:
            self._observer.record_once(Trait.WINDOWS, f"{self._module.__name__}.{name}")
            raise AttributeError(f"module {self._module.__name__!r} has no attribute {name!r}")
        return getattr(self._module, name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._module, name, value)


def _act_as_windows(observer: Observer) -> None:
    def on_event(event: str, arguments: tuple[Any, ...]) -> None:
        if event not in ("open", "os.mkdir", "os.rename") or not observer.location():
            return
        path = path_of(arguments[event == "os.rename"])
        if path is not None and _INVALID_ON_WINDOWS.fullmatch(os.path.basename(path)):
            observer.record_once(Trait.WINDOWS, f"the file name {os.path.basename(path)}")
            raise OSError(errno.EINVAL, "Invalid argument", observer.name_of(path))
        if path is not None and os.path.dirname(path) == "/tmp" and _is_called_by_user(observer):
            observer.record_once(Trait.WINDOWS, "the directory /tmp")
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)

    real_import = builtins.__import__

    def foreign_import(name: str, *arguments: Any, **keywords: Any) -> Any:
        if name in _UNIX_MODULES and _is_called_by_user(observer):
            observer.record_once(Trait.WINDOWS, f"the module {name}")
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
        module = real_import(name, *arguments, **keywords)
        is_changed = module.__name__ in _UNIX_NAMES and _is_called_by_user(observer)
        return _WithoutUnixNames(module, observer) if is_changed else module

    sys.addaudithook(on_event)
    builtins.__import__ = foreign_import


def _cut_network(observer: Observer) -> None:
    def on_event(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "socket.getaddrinfo":
            address = arguments[:2]
        elif event in ("socket.connect", "socket.sendto") and isinstance(arguments[1], tuple):
            address = arguments[1][:2]
        else:
            return
        observer.record_once(Trait.NO_NETWORK, ":".join(map(str, address)))
        raise OSError(errno.ENETUNREACH, os.strerror(errno.ENETUNREACH))

    sys.addaudithook(on_event)


def _before_file_access(on_path: Callable[[str, bool], None]) -> None:
    """Call ``on_path(path, creates)`` before a file or directory is opened or examined."""
    is_nested = False

    def announce(argument: object, creates: bool = False) -> None:
        nonlocal is_nested
        if not is_nested and (path := path_of(argument)) is not None:
            is_nested = True
            try:
                on_path(path, creates)
            finally:
                is_nested = False

    def on_event(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open":
            announce(arguments[0], bool(arguments[2] & os.O_CREAT))
        elif event == "os.mkdir":
            announce(arguments[0], True)
        elif event in ("os.listdir", "os.scandir", "sqlite3.connect"):
            announce(arguments[0])

    real_stat = os.stat

    def stat(path: Any, **keywords: Any) -> os.stat_result:  # it has no audit event
        if keywords.get("dir_fd") is None:
            announce(path)
        return real_stat(path, **keywords)

    sys.addaudithook(on_event)
    os.stat = stat
    os.supports_fd.add(stat)


def _hide_users_files(observer: Observer) -> None:
    order = observer.order
    # Modules that are installed in place, as by `pip install -e`, count as packages.
    own = [order.slot, order.program_directory, *filter(None, sys.path)]

    def on_path(path: str, creates: bool) -> None:
        is_above = any(f"{directory}/".startswith(os.path.join(path, "")) for directory in own)
        if path.startswith(tuple(own)) or is_above or not is_users_file(path):
            return
        parent = os.path.dirname(path)
        if creates and os.path.isdir(parent) and is_shared_folder(parent):
            own.append(path)  # a scratch file in a place that every Unix has
        elif observer.location() and not (os.path.isdir(path) and is_shared_folder(path)):
            observer.record_once(Trait.NO_FILES, path)
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)

    _before_file_access(on_path)


def watch_lookups(observer: Observer, supplies_files: bool = False) -> None:
    """Record each file that the job misses although the user has it; optionally supply it."""
    order = observer.order

    def on_path(path: str, creates: bool) -> None:
        is_in_job = path.startswith((observer.working_directory, order.program_directory))
        if creates or not is_in_job or os.path.lexists(path) or not observer.location():
            return
        name = observer.name_of(path)
        original = os.path.join(order.users_directory, name)
        if os.path.isfile(original) and not name.endswith((".py", ".pyc")):
            observer.record_once(Step.LOOKUP, name)
            if supplies_files and path.startswith(observer.working_directory):
                copy_or_link(original, path)

    _before_file_access(on_path)


def _hide_programs(observer: Observer) -> None:
    own = observer.order.slot, observer.order.program_directory

    def on_event(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "subprocess.Popen":
            is_shell = list(arguments[1][:2]) == ["/bin/sh", "-c"]
            command = os.fsdecode(arguments[1][2] if is_shell else arguments[0])
        elif event == "os.system":
            is_shell, command = True, os.fsdecode(arguments[0])
        else:
            return
        name = next(iter(command.split()), "") if is_shell else command
        program = os.path.abspath(shutil.which(name) or name)
        is_own = program == sys.executable or program.startswith(own)
        # Libraries ask programs such as uname about the system, and know how to do that on each.
        if not is_own and _starts_program_itself(observer):
            observer.record_once(Trait.NO_PROGRAMS, name)
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), name)

    sys.addaudithook(on_event)


def _starts_program_itself(observer: Observer) -> bool:
    frame = sys._getframe(2)
    while frame.f_back is not None and frame.f_globals.get("__name__") in ("subprocess", "os"):
        frame = frame.f_back
    return observer.is_users(frame)


class _OtherLastBit:
    """Stands for an inexact *function*, and rounds its results the other way for the user."""

    def __init__(self, function: Any, name: str, observer: Observer) -> None:
        self._function, self._name, self._observer = function, name, observer

    def __getattr__(self, name: str) -> Any:
        return getattr(self._function, name)

    def __call__(self, *arguments: Any, **keywords: Any) -> Any:
        result = self._function(*arguments, **keywords)
        if not _is_called_by_user(self._observer) or keywords:
            return result
        self._observer.record_once(Trait.LAST_BITS, self._name)
        # Whole numbers, as in exp(0), are exact everywhere.
        if type(result) is float:
            return result if result.is_integer() else math.nextafter(result, math.inf)
        if getattr(getattr(result, "dtype", None), "kind", "") == "f":
            numpy = sys.modules["numpy"]
            return result + numpy.spacing(result) * (result != numpy.floor(result))
        return result


def _change_last_bits(observer: Observer) -> None:
    def change(module: Any) -> None:
        for name in _INEXACT_FUNCTIONS:
            function = vars(module).get(name)
            if function is not None and not isinstance(function, _OtherLastBit):
                setattr(
                    module, name, _OtherLastBit(function, f"{module.__name__}.{name}", observer)
                )

    real_import = builtins.__import__

    def foreign_import(name: str, *arguments: Any, **keywords: Any) -> Any:
        """Give the user's code copies of the two modules; libraries need the real functions."""
        module = real_import(name, *arguments, **keywords)
        if module.__name__ not in ("math", "numpy") or not _is_called_by_user(observer):
            return module
        copy = type(module)(module.__name__)
        vars(copy).update(vars(module), __getattr__=lambda name: getattr(module, name))
        change(copy)
        return copy

    builtins.__import__ = foreign_import


def _move_time_zone(_: Observer) -> None:
    os.environ["TZ"] = "<+1245>-12:45"
    time.tzset()


class _Entries:
    """The result of ``os.scandir``, for *entries* in a chosen order."""

    def __init__(self, entries: Iterator[os.DirEntry[str]]) -> None:
        self._entries = entries

    def __iter__(self) -> _Entries:
        return self

    def __next__(self) -> os.DirEntry[str]:
        return next(self._entries)

    def __enter__(self) -> _Entries:
        return self

    def close(self, *_: object) -> None:
        """Do nothing: the directory has been read."""

    __exit__ = close


def _reverse_listings(observer: Observer) -> None:
    real_listdir, real_scandir = os.listdir, os.scandir

    def reverse(path: Any, entries: list[Any]) -> list[Any]:
        directory = path_of(path)
        if directory and is_users_file(directory) and observer.location() and len(entries) > 1:
            observer.record_once(Trait.FILE_ORDER, observer.name_of(directory))
            entries.reverse()
        return entries

    def scandir(path: Any = ".") -> Any:
        with real_scandir(path) as entries:
            return _Entries(iter(reverse(path, list(entries))))

    os.listdir = lambda path=".": reverse(path, real_listdir(path))
    os.scandir = scandir


def _is_importing(observer: Observer) -> bool:
    """Whether a library is being imported by the user's innermost line."""
    frame = sys._getframe(1)
    while frame.f_back is not None and not observer.is_users(frame):
        if frame.f_code.co_filename.startswith("<frozen importlib"):
            return True
        frame = frame.f_back
    return False


def _fix_random_numbers(observer: Observer) -> None:
    import random

    source, real_seed = random.Random(0), random.Random.seed

    def system_bytes(size: int) -> bytes:
        if observer.location() and not _is_importing(observer):  # numpy seeds itself then
            observer.record_once(Trait.FIXED_RANDOM)
        return source.randbytes(size)

    def seed(self: random.Random, a: Any = None, version: int = 2) -> None:
        real_seed(self, system_bytes(16) if a is None else a, version)

    random.seed(0)
    random.Random.seed = seed  # type: ignore[method-assign]
    # numpy and `secrets` go through the module `random`, and `uuid` through `os`.
    vars(random)["_urandom"] = os.urandom = system_bytes


def _speed_up_clock(observer: Observer) -> None:
    """Advance the user's clocks by an hour each time they are read, from a fixed start."""
    readings = count(1)

    def fast(real: Callable[[], float], scale: int) -> Callable[[], float]:
        start = real()

        def read() -> float:
            if not _is_called_by_user(observer):
                return real()
            observer.record_once(Trait.FAST_CLOCK, f"time.{real.__name__}()")
            reading = next(readings)
            jumps = type(start)(1e9 + min(reading, _MAX_CLOCK_JUMPS) * _CLOCK_JUMP_SECONDS) * scale
            return jumps if reading <= _MAX_CLOCK_JUMPS else jumps + real() - start

        return read

    for name in ("time", "monotonic", "perf_counter", "process_time"):
        setattr(time, name, fast(getattr(time, name), 1))
        setattr(time, f"{name}_ns", fast(getattr(time, f"{name}_ns"), 10**9))


INSTALLERS: dict[str, Callable[[Observer], None]] = {
    Trait.ENCODING: _use_other_encoding,
    Trait.WINDOWS: _act_as_windows,
    Trait.NO_NETWORK: _cut_network,
    Trait.NO_FILES: _hide_users_files,
    Trait.NO_PROGRAMS: _hide_programs,
    Trait.LAST_BITS: _change_last_bits,
    Trait.TIME_ZONE: _move_time_zone,
    Trait.FILE_ORDER: _reverse_listings,
    Trait.FIXED_RANDOM: _fix_random_numbers,
    Trait.FAST_CLOCK: _speed_up_clock,
}
"""What gives this process each trait.  The hash seed is set when the process is started."""
