"""Keeps ssh from trying a password that the user has not typed.

Without a terminal, or if its askpass program fails, ssh sends an empty password (OpenSSH's
readpass.c), and a site may lock the account after three.  ``BatchMode`` prevents that only for the
last host, because ssh passes no option on to a jump host (ssh_config(5)).  Its environment does get
there, so that names an askpass program which ends the ssh that has started it.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from pyboinc.server.clients.host_shell import HostUnusable

NO_ANSWER = "the login asks a question, such as for a password, and nobody can answer it here"

_SCRIPT = f"""\
#!/bin/sh
[ -n "$USERS_ASKPASS" ] && "$USERS_ASKPASS" "$@" && exit
[ "$SSH_ASKPASS_PROMPT" = none ] && exit  # only a notice, as to touch a security key
case $1 in "Enter passphrase for key "*) exit 1 ;; esac  # ssh goes on to its next key
echo "{NO_ANSWER}" >&2
kill -KILL $PPID
"""


@contextmanager
def environment(users_program: str = "") -> Iterator[dict[str, str]]:
    """Return the variables for an ssh without a terminal, which may ask the *users_program*."""
    with ExitStack() as directories:
        yield {
            "DISPLAY": "none",  # before version 8.4, ssh uses askpass only if there is one
            **os.environ,
            "SSH_ASKPASS": str(_write_script(directories)),
            "SSH_ASKPASS_REQUIRE": "force",
            "USERS_ASKPASS": users_program,
        }


def _write_script(directories: ExitStack) -> Path:
    for parent in None, Path.home():
        with suppress(OSError):
            directory = directories.enter_context(TemporaryDirectory(dir=parent))
            script = Path(directory, "askpass")
            script.write_text(_SCRIPT)
            script.chmod(0o700)
            if os.access(script, os.X_OK):  # the disk may be mounted with noexec
                return script
    raise HostUnusable("the login needs a directory in which programs can run; set TMPDIR to one")
