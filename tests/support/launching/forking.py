"""A server that forks itself on request, so that tests can start processes cheaply.

A client connects and sends one message, with file descriptors for the new process.  It receives the
process ID at once, and the exit code when the process ends.  The process remains a zombie until the
client disconnects, so its ID cannot be reused in the meantime.

This module imports only modules that Python loads at start-up or that are written in C. Slaves are
forked from this process too, and must not find other modules already imported.
"""

import _socket
import marshal
import os
import select

from runs.pidfds import open_pidfd

LONGEST = 1 << 17
"""The maximum size of a request, in bytes."""


def close_from(first):
    """Close all descriptors from *first* on.  In conda's Python, ``os.closerange`` takes 25 ms."""
    for number in map(int, os.listdir("/proc/self/fd")):
        if number >= first:
            os.closerange(number, number + 1)  # which ignores that of the listing, now closed


class Forking:
    """The server's loop, which runs until the peer of the socket *control* closes it.

    *become* is called in each fork with the message and the descriptors, and must not return.  With
    *in_groups*, each fork has its own process group before the client learns its ID.
    """

    def __init__(self, become, control, in_groups=False):
        self._become = become
        self._control = control
        self._in_groups = in_groups
        self._listener = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
        # An empty name makes Linux choose an abstract address, which needs no file.
        self._listener.bind("")
        self._listener.listen(100)
        os.write(control, self._listener.getsockname())
        self._poller = select.poll()
        for descriptor in (control, self._listener.fileno()):
            self._poller.register(descriptor, select.POLLIN)
        self._running = {}
        self._ended = {}

    def serve(self):
        """Handle requests until the control socket is closed."""
        while True:
            for number, _ in self._poller.poll():
                if number in self._running:
                    self._report_exit(number)
                elif number in self._ended:
                    self._reap(number)
                elif number == self._control:
                    return
                else:
                    self._fork()

    def _fork(self):
        client = _socket.socket(fileno=self._listener._accept()[0])
        message, control, _, _ = client.recvmsg(LONGEST, _socket.CMSG_SPACE(16))
        descriptors = [
            received for _, _, sent in control for received in memoryview(sent).cast("i")
        ]
        process = os.fork()
        if process == 0:
            self._become(message, descriptors)
        if self._in_groups:
            try:
                os.setpgid(process, process)
            except OSError:
                # The child has already set its group and called exec.
                pass
        for received in descriptors:
            os.close(received)
        client.send(marshal.dumps(process))
        descriptor = open_pidfd(process)
        self._running[descriptor] = process, client
        self._poller.register(descriptor, select.POLLIN)

    def _report_exit(self, number):
        process, client = self._running.pop(number)
        self._poller.unregister(number)
        os.close(number)
        status = os.waitid(os.P_PID, process, os.WEXITED | os.WNOWAIT)
        code = status.si_status if status.si_code == os.CLD_EXITED else -status.si_status
        try:
            client.send(marshal.dumps(code))
        except OSError:
            # The client has disconnected.
            pass
        self._ended[client.fileno()] = process, client
        self._poller.register(client.fileno(), select.POLLIN)

    def _reap(self, number):
        process, client = self._ended.pop(number)
        self._poller.unregister(number)
        client.close()
        os.waitpid(process, 0)


class Fork:
    """Asks the server at *address* for a fork, and serves as the client's handle on it."""

    def __init__(self, address, message, descriptors):
        assert len(message) < LONGEST, "too much to be asked for"
        sent = b"".join(number.to_bytes(4, "little") for number in descriptors)
        rights = _socket.SOL_SOCKET, _socket.SCM_RIGHTS, sent
        self._connection = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
        self._connection.connect(address)
        self._connection.sendmsg([message], [rights])
        self.returncode = None
        self.pid = self._receive()

    def _receive(self):
        data = self._connection.recv(100)
        if not data:
            raise OSError("the process was not forked: who was to do that says above why")
        return marshal.loads(data)

    def wait(self, timeout=None):
        """Wait up to *timeout* seconds; return the exit code, or None if it is still running."""
        if self.returncode is None and select.select([self._connection], [], [], timeout)[0]:
            self.returncode = self._receive()
            self._connection.close()
        return self.returncode


class Server:
    """Starts a server by running *command* with the control socket's descriptor appended."""

    def __init__(self, command, environ):
        import subprocess

        self.environ = environ
        self._control, server_end = _socket.socketpair(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
        os.set_inheritable(server_end.fileno(), True)
        self._process = subprocess.Popen(
            [*command, str(server_end.fileno())],
            pass_fds=[server_end.fileno()],
            env=environ,
            cwd="/",  # a process in a test's directory would be killed if that test fails
            stdin=subprocess.DEVNULL,
            process_group=0,
        )
        server_end.close()
        self.pid = self._process.pid
        self.address = self._control.recv(100)

    def close(self, wait):
        """Stop the server.  The processes that it has forked keep running."""
        self._control.close()
        if wait:
            self._process.wait()
