"""Forks this process for whoever asks, and tells the asker the fork's number and how it ends.

Whoever connects to its address sends one message, and descriptors for the fork, and gets the
number of the process at once, and its exit code in the end.  The process is a zombie until the
connection is closed, so that its number means nobody else for as long as anybody asks.

Only modules that every Python has at its start, or that are written in C, are imported: a fork
of a process that runs slaves must find no others there.
"""

import _socket
import marshal
import os
import select

from pyboinc.worker.processes import open_pidfd

LONGEST = 1 << 17
"""Bytes of a request: more does not go into one message."""


class Forking:
    """Listens until the other end of the socket *control*, a descriptor, is closed.

    *become* is called in each fork, with the message and the descriptors, and never returns.
    ``in_groups``: each is in a process group of its own before its asker knows its number.
    """

    def __init__(self, become, control, in_groups=False):
        self._become = become
        self._control = control
        self._in_groups = in_groups
        self._listener = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
        self._listener.bind("")  # the system gives it a name, which is no file's
        self._listener.listen(100)
        os.write(control, self._listener.getsockname())
        self._poller = select.poll()
        for descriptor in (control, self._listener.fileno()):
            self._poller.register(descriptor, select.POLLIN)
        self._running = {}
        self._ended = {}

    def serve(self):
        """Fork for as long as anybody may ask."""
        while True:
            for number, _ in self._poller.poll():
                if number in self._running:
                    self._tell_the_end(number)
                elif number in self._ended:
                    self._bury(number)
                elif number == self._control:
                    return
                else:
                    self._fork()

    def _fork(self):
        asker = _socket.socket(fileno=self._listener._accept()[0])
        message, control, _, _ = asker.recvmsg(LONGEST, _socket.CMSG_SPACE(16))
        descriptors = [one for _, _, sent in control for one in memoryview(sent).cast("i")]
        process = os.fork()
        if process == 0:
            self._become(message, descriptors)
        if self._in_groups:
            try:
                os.setpgid(process, process)
            except OSError:
                pass  # it has done so itself, and is another program already
        for one in descriptors:
            os.close(one)
        asker.send(marshal.dumps(process))
        descriptor = open_pidfd(process)
        self._running[descriptor] = process, asker
        self._poller.register(descriptor, select.POLLIN)

    def _tell_the_end(self, number):
        process, asker = self._running.pop(number)
        self._poller.unregister(number)
        os.close(number)
        how = os.waitid(os.P_PID, process, os.WEXITED | os.WNOWAIT)
        code = how.si_status if how.si_code == os.CLD_EXITED else -how.si_status
        try:
            asker.send(marshal.dumps(code))
        except OSError:
            pass  # nobody wants to know
        self._ended[asker.fileno()] = process, asker
        self._poller.register(asker.fileno(), select.POLLIN)

    def _bury(self, number):
        process, asker = self._ended.pop(number)
        self._poller.unregister(number)
        asker.close()
        os.waitpid(process, 0)


class Fork:
    """A process that was forked for this one at *address*, as its asker sees it."""

    def __init__(self, address, message, descriptors):
        assert len(message) < LONGEST, "too much to be asked for"
        sent = b"".join(number.to_bytes(4, "little") for number in descriptors)
        rights = _socket.SOL_SOCKET, _socket.SCM_RIGHTS, sent
        self._asked = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
        self._asked.connect(address)
        self._asked.sendmsg([message], [rights])
        self.returncode = None
        self.pid = self._hear()

    def _hear(self):
        data = self._asked.recv(100)
        if not data:
            raise OSError("the process was not forked: who was to do that says above why")
        return marshal.loads(data)

    def wait(self, timeout=None):
        """Wait for its end, for *timeout* seconds at most, and return its exit code, or None."""
        if self.returncode is None and select.select([self._asked], [], [], timeout)[0]:
            self.returncode = self._hear()
            self._asked.close()
        return self.returncode


class Server:
    """A process that forks, started by *command* and the number of its control's descriptor."""

    def __init__(self, command, environ):
        import subprocess

        self.environ = environ
        self._control, theirs = _socket.socketpair(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
        os.set_inheritable(theirs.fileno(), True)
        self._process = subprocess.Popen(
            [*command, str(theirs.fileno())],
            pass_fds=[theirs.fileno()],
            env=environ,
            stdin=subprocess.DEVNULL,
            process_group=0,
        )
        theirs.close()
        self.address = self._control.recv(100)

    def close(self, wait):
        """End it; what it has forked continues."""
        self._control.close()
        if wait:
            self._process.wait()
