"""Builds the python3 form of an app version: one file that a volunteer's own Python runs.

The file begins with a short shell script, and the rest is a zip file.  The script starts Python,
which runs the zip file.  A first line ``#!/usr/bin/env python3`` would not be enough, because the
script does more:

* It starts Python isolated (``-I``).  So the volunteer's PYTHONPATH, PYTHONHOME, packages and
  start-up files have no influence on the result of a job.
* It removes the project's directory from the search path of shared libraries, into which the client
  has put it.  The project's server can put files there that nobody has signed.
* It ignores the job's command line, which comes from the server.
* If the computer has no Python, it says so in the task's stderr.

The zip is not compressed, so that its bytes are the same on every computer that builds it.
"""

from __future__ import annotations

from pyboinc.app.bundle import uncompressed_zip
from pyboinc.app.versions import AppVersion, slave_half, version_xml

RESET_LIBRARY_PATH = """\
# A BOINC client puts the project's directory, the slot and its own before the volunteer's.
for name in LD_LIBRARY_PATH DYLD_LIBRARY_PATH; do
    eval "path=\\$$name"
    case "$path" in
        ../../*:.:../..:?*) export "$name=${path#*:.:../..:}" ;;
        ../../*) unset "$name" ;;
    esac
done
"""
"""Shell commands that remove the client's directories from the search path of libraries."""

_HEAD = """\
#!/bin/sh
# {name}: the volunteer's side of PyBOINC, a zip file that python3 (3.8 or newer) runs.
# {key_statement}
{reset_library_path}PATH="${{PATH:+$PATH:}}/usr/local/bin:/opt/homebrew/bin:/usr/bin:/bin"
export PATH
python=$(command -v python3)
if [ "$python" = /usr/bin/python3 ] && [ "$(uname)" = Darwin ] && ! xcode-select -p > /dev/null 2>&1
then
    # It would only open a dialog that offers Apple's tools for developers.
    python=
    for place in /Library/Frameworks/Python.framework/Versions/Current /opt/homebrew /usr/local; do
        [ -x "$place/bin/python3" ] && python=$place/bin/python3
    done
fi
if [ -z "$python" ]; then
    echo "pyboinc: there is no python3 on this computer; it needs Python 3.8 or newer" >&2
    exit 1
fi
exec "$python" -I "$0"
exit 1
"""


def build(version: AppVersion) -> dict[str, bytes]:
    """Return the files of the app version *version*: name -> content."""
    name = f"{version.name}_python3"
    head = _HEAD.format(
        name=name, key_statement=version.key_statement, reset_library_path=RESET_LIBRARY_PATH
    )
    zipped = uncompressed_zip(slave_half.program(version.public_key))
    return {name: head.encode() + zipped, "version.xml": version_xml(version, name)}
