"""Runs a real BOINC client on a *bare host*, which shares only its network with this computer.

The host is a bubblewrap sandbox, so it needs neither root nor a download.  It has BOINC, a few
standard programs and their libraries.  As under Debian's systemd unit, only the client's data
directory and ``/dev/shm`` are writable.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import sysconfig
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType

import pytest
from servers.served_site import free_port

from job_hosts.boinc_lab import BOINC
from job_hosts.clients import until
from job_hosts.computers import TIMEOUT

BARE_HOST = [
    *BOINC,
    pytest.mark.skipif(shutil.which("bwrap") is None, reason="needs bubblewrap (apt)"),
]
"""Marks for tests with a bare host."""

HOST_NAME = "bare-host"

_DATA = "/var/lib/boinc-client"
_PROGRAMS = ("boinc", "boinccmd", "sh", "mkdir", "mktemp", "mv", "rm", "sort", "tar")

# The first two options keep the client from contacting any server but the test's.
_CONFIGURATION = """<cc_config><options>
<dont_contact_ref_site>1</dont_contact_ref_site>
<no_info_fetch>1</no_info_fetch>
<no_gpus>1</no_gpus>
<ncpus>4</ncpus>
<skip_cpu_benchmarks>1</skip_cpu_benchmarks>
<suppress_net_info>1</suppress_net_info>
<no_priority_change>1</no_priority_change>
</options></cc_config>
"""

# The load of the other tests must not stop the client.
_PREFERENCES = """<global_preferences>
<suspend_cpu_usage>0</suspend_cpu_usage>
<run_if_user_active>1</run_if_user_active>
<run_on_batteries>1</run_on_batteries>
<disk_max_used_pct>100</disk_max_used_pct>
</global_preferences>
"""


def libraries_of(binaries: Iterable[str | Path]) -> dict[str, str]:
    listing = subprocess.check_output(["ldd", *binaries], text=True)
    return {path: path for path in re.findall(r"(/\S+) \(0x", listing)}


def libraries_of_python() -> dict[str, str]:
    """The Python that a test's lab sends is a copy of ours, which is not statically linked."""
    extensions = Path(sysconfig.get_config_var("DESTSHARED")).glob("*.so")
    return libraries_of([sys.executable, *extensions])


class BareHost:
    """A host without Python, whose client keeps its data in the new *directory*."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.log = directory / "stdoutdae.txt"
        directory.mkdir()
        (directory / "cc_config.xml").write_text(_CONFIGURATION)
        (directory / "global_prefs_override.xml").write_text(_PREFERENCES)
        (directory / "gui_rpc_auth.cfg").write_text("word\n")
        # Without this, the client would ask a name server for its own name.
        (directory / "hosts").write_text(f"127.0.0.1 localhost {HOST_NAME}\n")
        programs = {f"/bin/{name}": str(shutil.which(name)) for name in _PROGRAMS}
        #: the original of each of the host's files
        self._files = {
            **programs,
            "/bin/sync": "/bin/true",  # the real one would wait for the files of all other tests
            "/etc/hosts": str(directory / "hosts"),
        }
        self._files |= libraries_of(programs.values()) | libraries_of_python()

    def install_python(self, package: ModuleType) -> None:
        """Give the host Debian's ``python3``, with only this *package*."""
        python = Path("/usr/bin/python3").resolve()
        library = f"/usr/lib/{python.name}"
        self._files["/usr/bin/python3"] = str(python)
        self._files[library] = library
        self._files[f"/usr/lib/python3/dist-packages/{package.__name__}"] = package.__path__[0]
        self._files |= libraries_of([python, *Path(library).glob("lib-dynload/*.so")])

    def _command_line(self, *command: str) -> list[str]:
        options = ["--unshare-all", "--share-net", "--die-with-parent", "--hostname", HOST_NAME]
        options += ["--clearenv", "--setenv", "PATH", "/usr/bin:/bin", "--setenv", "HOME", _DATA]
        for path, original in self._files.items():
            options += ["--ro-bind", original, path]
        options += ["--proc", "/proc", "--dev", "/dev", "--dir", "/tmp"]
        options += ["--bind", str(self._directory), _DATA, "--chdir", _DATA, "--remount-ro", "/"]
        return ["bwrap", *options, *command]

    def run(self, script: str) -> subprocess.CompletedProcess[str]:
        """Run a shell *script* on the host."""
        command = self._command_line("sh", "-c", script)
        return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)

    @contextmanager
    def attached(self, arguments: str) -> Iterator[None]:
        """Run the client, and attach it with these *arguments* of ``boinccmd``."""
        port = free_port()
        command = self._command_line("boinc", "--gui_rpc_port", str(port), "--redirectio")
        with subprocess.Popen(command, start_new_session=True) as client:
            try:
                until((self._directory / "client_state.xml").exists)
                attach = f"boinccmd --host 127.0.0.1:{port} {arguments}"
                until(lambda: self.run(attach).returncode == 0)
                yield
            finally:
                os.killpg(client.pid, signal.SIGKILL)
