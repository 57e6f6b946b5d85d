"""A fork server that runs a user's program (the *master*) for ``pyboinc simulate``.

    python -m pyboinc_simulator.campaign.simulated_master MODULE ...

It imports the modules, then forks one master for each *order* received on standard input.  An order
gives the program, its directory, arguments and flags, and the point at which to kill it.  It
carries three descriptors: stdout, stderr and the channel to the simulated project.  The server
replies with the master's PID, and later with its exit code.

A master can be killed before any *step*: an operation listed in tests/steps.md, or a call of
``pyboinc_call``.  A master that never reaches its kill point is killed just before it exits.  Its
last message lists the steps it took.
"""

from __future__ import annotations

import gc
import importlib
import os
import re
import signal
import socket
import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

from pyboinc import disk
from pyboinc.backends.simulated import SOCKET_VARIABLE
from pyboinc.errors import ConfigurationError, PyboincError
from pyboinc.log import say
from pyboinc.master.calls import Calls
from pyboinc.master.program_runner import run
from pyboinc.worker import processes
from pyboinc.worker.channel import Channel, channel_to_parent
from pyboinc_simulator.campaign.crashes import KillPoint
from pyboinc_simulator.campaign.modules_above import ModulesAbove
from pyboinc_simulator.campaign.write_watch import WriteWatch

_THREAD_VARIABLES = ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS")
"""Setting these to 1 stops numerical libraries from starting threads on import."""

END_STEP = "end"
"""The final step, taken after the program finishes and before its process exits."""

_JOB_SPECIFIC_PATTERN = re.compile(
    r"[0-9]+_[0-9]+(?=\.(out|error)|$)"  # a job's name
    r"|[0-9a-f]{64}"  # an archive's digest
    r"|^[0-9]+$"  # a call's number
)
"""Matches the job-specific parts of names, which are masked so that similar steps count as one."""


class Steps:
    """Counts the steps of the master running in *root*, and kills it at *kill_point*."""

    def __init__(
        self, root: Path, kill_point: KillPoint | None, channel: Channel, writes: WriteWatch
    ) -> None:
        self._channel = channel
        self._writes = writes
        self._root = os.path.join(os.path.realpath(root), "")
        self._kill_point = kill_point
        self._step_number = 0
        self._matching_steps = 0  # steps so far that match the kill point's patterns
        self._step_counts: Counter[tuple[str, str]] = Counter()

    def __call__(self, step: str, path: str) -> None:
        """Count a step, and kill this process if it is the one at *kill_point*."""
        subject = path.removeprefix(self._root)
        if subject.startswith("/"):
            raise ConfigurationError(
                f"the program works in another job directory than its own ({path}), which a "
                "simulation must not touch; let it leave out directory=... when it is simulated"
            )
        self._step_counts[step, _JOB_SPECIFIC_PATTERN.sub("*", subject)] += 1
        self._step_number += 1
        if self._kill_point is not None:
            if _matches_patterns(self._kill_point, step, subject):
                self._matching_steps += 1
            is_latest = self._step_number == self._kill_point.get("latest")
            if self._matching_steps == self._kill_point["number"] or is_latest:
                self._kill(step, subject)

    def _kill(self, step: str, subject: str) -> None:
        self._send_last_message(f"{step} {subject}".rstrip())
        os.kill(os.getpid(), signal.SIGKILL)

    def end(self) -> None:
        """Count the final step and send the last message.  Die now if a kill is still pending."""
        self(END_STEP, "")
        if self._kill_point is not None:
            self._kill(END_STEP, "")
        self._send_last_message(killed_before="")

    def _send_last_message(self, killed_before: str) -> None:
        """Send the simulator the step at which this process dies, if any, and the steps taken."""
        steps = [[*step, times] for step, times in self._step_counts.items()]
        self._channel.send(["over", killed_before, steps, list(self._writes.files_outside)])


def _matches_patterns(kill_point: KillPoint, step: str, subject: str) -> bool:
    step_pattern, subject_pattern = kill_point.get("step", "*"), kill_point.get("subject", "*")
    return fnmatchcase(step, step_pattern) and fnmatchcase(subject, subject_pattern)


def _count_calls() -> None:
    """Make each call of ``pyboinc_call`` a step, so that a kill can come between two of them."""
    record_call = Calls.record_call

    def call_as_step(self: Calls, *arguments: Any) -> int:
        disk.crash_point("call", str(self.position))
        return record_call(self, *arguments)

    Calls.record_call = call_as_step  # type: ignore[method-assign, assignment]  # for this process alone


def run_program(order: dict[str, Any], channel: Channel) -> None:
    """Run the program described by *order*, and report its steps on *channel*."""
    writes = WriteWatch(order["directory"], order["original"])
    steps = disk.before_step = Steps(Path.cwd(), order["point"], channel, writes)
    _count_calls()
    writes.listen()
    sys.meta_path.append(ModulesAbove(order["directory"], order["original"]))
    try:
        run(Path(order["program"]), order["arguments"], order["flags"])
        if pools := sys.modules.get("pyboinc.executor.session"):
            pools.finish_all()  # Python would also wait for these threads at exit
    finally:
        sys.stdout.flush()
        steps.end()


def _preload(modules: Sequence[str], orders: Channel) -> None:
    """Import the modules that masters need, so that every fork inherits them.

    If the imports start threads, re-execute this process without *modules*, because forking a
    multi-threaded process is unsafe.
    """
    gc.disable()
    added = [name for name in _THREAD_VARIABLES if name not in os.environ]
    os.environ.update(dict.fromkeys(added, "1"))
    for name in ("pyboinc.master.functions", "pyboinc.backends.simulated", *modules):
        with suppress(Exception):  # the program's own import will report the error
            importlib.import_module(name)
    for name in added:  # restore the user's environment
        del os.environ[name]
    if modules and processes.count_threads() > 1:
        os.dup2(orders.fileno(), 0)
        os.execv(sys.executable, sys.orig_argv[: -len(modules)])
    gc.freeze()  # otherwise garbage collection in a fork would touch, and so copy, every page
    sys.dont_write_bytecode = True  # the user's modules are in a copy that will be removed


def serve(orders: Channel) -> tuple[dict[str, Any], Channel] | None:
    """Fork a master for each order, until there are no more.

    Like ``fork``, this returns in both processes: the order and the project channel in each master,
    and finally None in the server.
    """
    while True:
        order, descriptors = orders.wait_for_message_with(3)
        if order is None:
            return None
        pid = os.fork()
        if pid == 0:
            orders.close()
            return order, _become_master(order, descriptors)
        for descriptor in descriptors:
            os.close(descriptor)
        orders.send(pid)
        _, wait_status = os.waitpid(pid, 0)
        orders.send(os.waitstatus_to_exitcode(wait_status))


def _become_master(order: dict[str, Any], descriptors: list[int]) -> Channel:
    """Set up this fork's standard streams, directory and environment; return its channel."""
    stdout, stderr, channel = descriptors
    gc.enable()
    for descriptor, standard in ((stdout, 1), (stderr, 2)):
        os.dup2(descriptor, standard)
        os.close(descriptor)
    os.chdir(order["directory"])
    os.environ["PWD"] = order["directory"]
    os.environ[SOCKET_VARIABLE] = str(channel)
    if "numpy.random" in sys.modules:
        sys.modules["numpy.random"].seed()  # reseed, as Python does for `random` after a fork
    return Channel(socket.socket(fileno=os.dup(channel)))


def main(modules: Sequence[str]) -> None:
    """Run the fork server and, in each forked child, the program."""
    orders = channel_to_parent()
    _preload(modules, orders)
    order_and_channel = serve(orders)
    if order_and_channel is not None:
        run_program(*order_and_channel)


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except PyboincError as error:
        say(f"pyboinc: {error}")
        sys.exit(error.exit_code)
