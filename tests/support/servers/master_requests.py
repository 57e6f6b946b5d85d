"""A valid example of each request that a master sends to a lab, in an order in which they work."""

from __future__ import annotations

import json
from hashlib import sha256
from typing import Any, NamedTuple

from pyboinc.jobs.jobdir.spool import as_line, checksum
from pyboinc.lab.backend.api_client import PROTOCOL
from pyboinc.shipping.archive.zip_writer import uncompressed_zip

CODE = uncompressed_zip({"app_slave.py": b"pass\n"})
DIGEST = sha256(CODE).hexdigest()


class MasterRequest(NamedTuple):
    action: str
    fields: Any
    data: bytes = b""

    @property
    def body(self) -> bytes:
        is_object = isinstance(self.fields, dict)
        fields = {"protocol": PROTOCOL, **self.fields} if is_object else self.fields
        return json.dumps(fields).encode() + b"\n" + self.data


def call_header(sequence: int, size: int, crc32: str) -> dict[str, Any]:
    return {
        "call": sequence,
        "bytes": size,
        "crc32": crc32,
        "slave": "app_slave.py",
        "bundle": DIGEST,
        "phase": 1,
        "limits": {"priority": 1},
    }


def header_line(header: Any) -> bytes:
    return as_line(json.dumps(header, separators=(",", ":")).encode())


def spooled_call(sequence: int, data: bytes = b"an input", **changes: Any) -> bytes:
    """Return the record of a call in a spool, with these *changes* to its header."""
    header = call_header(sequence, len(data), checksum(data)) | changes
    return header_line(header) + data + b"\n"


def command(name: str, *arguments: Any, number: int) -> MasterRequest:
    return MasterRequest("do", {"command": name, "arguments": list(arguments), "number": number})


def query(name: str, *arguments: Any) -> MasterRequest:
    return MasterRequest("look-up", {"what": name, "arguments": list(arguments)})


BEGIN = MasterRequest(
    "begin",
    {
        "protocol": PROTOCOL,
        "computer": "laptop",
        "process": 1,
        "program": "app_master.py",
        "folder": "job",
        "seed": 1,
        "compare": "1e-09 0.0",
        "max_output": 1000,
        "max_backups": 1,
        "revision": 0,
    },
)
ARCHIVE = MasterRequest("archive", {"digest": DIGEST}, CODE)
CALLS = MasterRequest(
    "calls",
    {
        "first": 0,
        "last": 2,
        "at": 0,
        "limits": {"quorum": 1, "delay_bound": 1e6},
        "in_program": ["quorum"],
        "max_output": 1000,
        "settled": {"out": [], "error": [[0, 1]]},
    },
    spooled_call(0) + spooled_call(1),
)
PACKAGES = MasterRequest(
    "packages",
    {
        "digest": DIGEST,
        "description": "app_slave.py",
        "python": "3.11.7",
        "missing": ["tides"],
        "seconds": 0,
        "packages": [
            {
                "name": "waves",
                "version": "1.0",
                "modules": ["waves"],
                "tags": ["any"],
                "fingerprint": "",
                "digest": DIGEST,
                "platforms": {"x86_64-pc-linux-gnu": ["colorama>=0.4"]},
            }
        ],
    },
)
START = command("start", number=1)
LOOK_UP = query("counts")
ACKNOWLEDGEMENT = {"received": ["1_0.error"], "answers": {f"{DIGEST}.question": True}}

CONVERSATION = [
    BEGIN,
    MasterRequest("wheel", {"session": None}, CODE),
    ARCHIVE,
    CALLS,
    START,
    command("start_early", number=2),
    command("use_archives", {"0" * 64: DIGEST}, number=3),
    command("withdraw", [1], number=4),
    command("reissue", [0, 1], False, number=5),
    command("repair", {}, 1, {"out": [[0, 1]], "error": [[1, 1]]}, 2, number=6),
    command("cancel", number=7),
    LOOK_UP,
    query("longest_running"),
    query("last_trickle"),
    query("measurements"),
    query("retried"),
    query("attempt_rows", 0, 2),
    query("describe", "1_0"),
    query("host_cores", 0.0),
    query("host_gpus", 0.0),
    MasterRequest("news", {**ACKNOWLEDGEMENT, "named_counts": {"total": 0}, "seconds": 0}),
    MasterRequest("leave", ACKNOWLEDGEMENT),
]
"""It lacks :data:`PACKAGES`, which only a lab with app versions accepts."""
