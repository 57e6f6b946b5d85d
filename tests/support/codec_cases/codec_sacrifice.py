"""Loads hostile pickles with the standard `pickle`, and reports which effects each one has.

    python codec_sacrifice.py [TECHNIQUE ...]

This shows that the techniques in `codec_techniques` really work.  Each is loaded in a throwaway
child process with limited memory and time, because it may crash or hang.  Run the script in an
empty directory; nothing outside that directory is modified.  It prints one line of JSON, which maps
each technique to its observed effects.
"""

from __future__ import annotations

# The modules that the pickles use are imported here once, rather than in every child process.
import asyncio  # noqa: F401
import bdb  # noqa: F401
import code  # noqa: F401
import concurrent.futures.thread  # noqa: F401
import copyreg
import cProfile  # noqa: F401
import ctypes  # noqa: F401
import dbm.dumb  # noqa: F401
import decimal
import gc
import json
import locale
import logging.config  # noqa: F401
import multiprocessing.util  # noqa: F401
import os
import pickle
import profile  # noqa: F401
import pydoc  # noqa: F401
import random
import resource
import shelve  # noqa: F401
import signal
import smtplib  # noqa: F401
import sqlite3  # noqa: F401
import sys
import tarfile  # noqa: F401
import time
import timeit  # noqa: F401
import trace  # noqa: F401
import tracemalloc
import unittest.mock  # noqa: F401
import urllib.request  # noqa: F401
import warnings
import webbrowser  # noqa: F401
from pathlib import Path

import codec_techniques
import codec_traps
import codec_types
import numpy as np
import zoneinfo  # noqa: F401

MAX_EXTRA_BYTES = 300 * 2**20  # in addition to the memory that the process already uses
MAX_CPU_SECONDS = 0.3
HANG_SECONDS = 2.0  # a technique that is expected to hang has shown its effect after this time
MAX_WALL_SECONDS = 30.0  # for all others, which a busy computer may delay


class TrapArray(np.ndarray):
    """An array that records its own creation in `codec_traps.ran`."""

    def __array_finalize__(self, obj):
        codec_traps.ran.append("__array_finalize__")


def global_state() -> list[object]:
    """Return a snapshot of the global state that the hostile pickles try to change."""
    flags = codec_types.IntFlags
    return [
        dict(os.environ),
        list(sys.path),
        len(sys.meta_path),
        sys.modules.get("planted", 0),
        sys.getrecursionlimit(),
        sys.getswitchinterval(),
        getattr(sys, "get_int_max_str_digits", int)(),
        gc.isenabled(),
        random.getstate(),
        np.random.get_state()[1].tolist(),
        decimal.getcontext().prec,
        locale.setlocale(locale.LC_ALL),
        len(warnings.filters),
        dict(copyreg.dispatch_table),
        dict(copyreg._extension_registry),  # type: ignore[attr-defined]
        tracemalloc.is_tracing(),
        sorted(vars(codec_traps)),
        sorted(vars(codec_traps.Trap)),
        sorted(vars(codec_traps.Kind.ONE)),
        repr(codec_traps.Described.__dict__.get("value"))[:24],
        sorted(vars(codec_traps.fire)),
        repr((codec_traps.fire.__defaults__, codec_traps.fire.__code__.co_name)),
        len(flags._value2member_map_) // 100,
        [signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)],
        _umask(),
        signal.getitimer(signal.ITIMER_REAL)[0] > 0,
    ]


def _umask() -> int:
    mask = os.umask(0o22)
    os.umask(mask)
    return mask


def load_and_report(data: bytes, pipe: int) -> None:
    """Unpickle *data*, write the observed effects to *pipe*, and exit.

    Audit events are written as they occur, because the process may die at any moment.
    """
    effects: list[str] = []
    is_recording = False

    def audit_hook(event: str, args: tuple[object, ...]) -> None:
        if is_recording and event not in effects:
            effects.append(event)
            os.write(pipe, (event + "\n").encode())

    # A shell starts background jobs with SIGINT ignored, but one technique needs that signal.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    codec_traps.ran.clear()
    before = global_state()
    sys.addaudithook(audit_hook)
    used = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (used + MAX_EXTRA_BYTES, used + MAX_EXTRA_BYTES))
    signal.setitimer(signal.ITIMER_VIRTUAL, MAX_CPU_SECONDS)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    started = time.process_time()
    is_recording = True
    try:
        value = pickle.loads(data)
        effects.append("token" if holds_code(value) else "other")
    except MemoryError:
        effects.append("memory")
    except BaseException as error:  # noqa: BLE001 - all of them count
        effects.append(type(error).__name__)
    is_recording = False
    if time.process_time() - started > MAX_CPU_SECONDS:
        effects.append("time")
    if codec_traps.ran:
        effects.append("trap")
    if os.listdir("."):
        effects.append("file")
    if global_state() != before:
        effects.append("state")
    os.write(pipe, "".join(effect + "\n" for effect in effects).encode())
    os._exit(0)


def holds_code(value: object) -> bool:
    """Return whether *value* is or directly contains a callable, or a defaultdict."""
    items = [value]
    if isinstance(value, list | dict):
        items += value.values() if isinstance(value, dict) else value
    return any(callable(item) or hasattr(item, "default_factory") for item in items)


def effects_in_child_process(technique: codec_techniques.Technique) -> list[str]:
    """Load *technique* in a forked process with its own directory; return the observed effects."""
    workdir = os.getcwd()
    directory = f"run{os.getpid()}-{time.monotonic_ns()}"
    os.mkdir(directory)
    reader, writer = os.pipe()
    child = os.fork()
    if not child:
        os.setpgid(0, 0)
        os.chdir(directory)
        null = os.open(os.devnull, os.O_RDWR)
        for descriptor in (0, 1, 2):
            os.dup2(null, descriptor)
        try:
            load_and_report(technique.data, writer)
        finally:
            os._exit(70)
    os.close(writer)
    may_hang = "time" in technique.sees.split("|")
    signal.setitimer(signal.ITIMER_REAL, HANG_SECONDS if may_hang else MAX_WALL_SECONDS)
    effects: set[str] = set()
    try:
        status = os.waitpid(child, 0)[1]
    except TimeoutError:
        effects.add("time")
        os.kill(child, signal.SIGKILL)
        status = os.waitpid(child, 0)[1] and 0
    signal.setitimer(signal.ITIMER_REAL, 0)
    try:
        os.killpg(child, signal.SIGKILL)
    except ProcessLookupError:
        pass
    os.set_blocking(reader, False)
    try:
        effects.update(os.read(reader, 65_536).decode().split())
    except BlockingIOError:
        pass
    os.close(reader)
    if os.WIFSIGNALED(status):
        effects.add(
            "time" if os.WTERMSIG(status) in (signal.SIGVTALRM, signal.SIGALRM) else "killed"
        )
    elif os.WEXITSTATUS(status):
        effects.add("exit")
    assert os.getcwd() == workdir
    return sorted(effects)


def main() -> None:
    """Load the techniques that the command line names, or else all of them."""

    def raise_timeout(*_: object) -> None:
        raise TimeoutError

    signal.signal(signal.SIGALRM, raise_timeout)
    copyreg.add_extension("codec_traps", "fire", 0xF0)
    copyreg.add_extension("codec_traps", "Keyed", 0x1F1)
    copyreg.add_extension("codec_traps", "Trap", 0x101F2)
    chosen = sys.argv[1:] or codec_techniques.TECHNIQUES
    print(
        json.dumps(
            {name: effects_in_child_process(codec_techniques.TECHNIQUES[name]) for name in chosen}
        )
    )


if __name__ == "__main__":
    sys.modules["codec_sacrifice"] = sys.modules["__main__"]
    main()
