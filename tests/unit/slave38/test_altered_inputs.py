"""Tests that a pool's job runs code from its input only if the archive lists that code."""

from __future__ import annotations

from hashlib import sha256

import pytest
from job_hosts.slot_python import python
from pools.pool_slot import MANIFEST, write_archive

from pyboinc import codec
from pyboinc.codec import picklers
from pyboinc.slave.call_format import PICKLE_MARK
from pyboinc.slave.calls import SIGNED_DIGESTS_FILE
from pyboinc.slave.calls.files.input_files import digests_of_code

SCRIPT = """
def area(side):
    import sys
    sys.path_importer_cache.clear()
    import colorsys
    exec(open('setup.cfg').read())
"""

CODE = "import os; os.mkdir('ran')"
PICKLE = PICKLE_MARK + b"cbuiltins\nexec\n(V" + CODE.encode() + b"\ntR."
NAME = "object-" + sha256(PICKLE).hexdigest()[:32]
CALL_WITH_PICKLE = picklers.dumps(
    (None, 0, [], (NAME,), {}), lambda item: item if item is NAME else None
)


@pytest.mark.parametrize("is_signed", [True, False])
@pytest.mark.parametrize(
    ("call", "attachments"),
    [
        (CALL_WITH_PICKLE, {NAME: PICKLE}),
        ((1,), {"file colorsys.py": CODE.encode()}),
        ((1,), {"file setup.cfg": CODE.encode()}),
    ],
    ids=["pickle", "module", "replaced file"],
)
def test_code_in_an_input_runs_only_under_the_signature(tmp_path, call, attachments, is_signed):
    digests = [
        sha256(PICKLE).digest(),
        *dict(digests_of_code(attachments, str, ["setup.cfg"])).values(),
    ]
    members = {SIGNED_DIGESTS_FILE: b"".join(digests)} if is_signed else {}
    members[".parts/files/_/_/setup.cfg"] = b""
    write_archive(tmp_path, SCRIPT, {**MANIFEST, "data_files": ["setup.cfg"]}, members)
    (tmp_path / "in").write_bytes(codec.encode((bytes(16), ([call], attachments))))
    ran = python(tmp_path, "-m", "pyboinc.slave.runner", "archive.zip", "job.py")
    assert any(tmp_path.rglob("ran")) == is_signed, ran.stderr
    assert (ran.returncode == 0) == is_signed
    assert ("altered on its way" in ran.stderr) != is_signed
