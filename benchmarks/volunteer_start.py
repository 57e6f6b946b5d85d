"""What a job on a volunteer's computer costs before it begins: the forms of an app version.

    python benchmarks/volunteer_start.py [--rounds 11] [--with numpy] [--mirror URL|DIR]

Each runs a signed slave that returns its input, in a slot as a BOINC client makes it, and unpacks
nothing that was there before.  ``python -I -c pass`` takes its turn in the same rounds: what an
interpreter takes on this computer, now.
"""

from __future__ import annotations

import argparse
import gzip
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from measuring import in_turns, median

from pyboinc import codec
from pyboinc.shipping import app_versions as build
from pyboinc.shipping.app_versions import system_python
from pyboinc.shipping.app_versions.runtimes import TARGETS
from pyboinc.shipping.app_versions.self_contained import Builder
from pyboinc.shipping.archive import signing
from pyboinc.shipping.archive.zip_writer import uncompressed_zip

NOTHING = "python -I -c pass"
_SLAVE = b"from pyboinc import *\npyboinc_return_output(pyboinc_get_input())\n"
_TIME_LIMIT = 60.0


class Contestant:
    """A command that is started in a slot with *files*; it remembers the CPU time it took."""

    def __init__(self, command: Sequence[str | Path], files: Mapping[str, bytes]) -> None:
        self.command = command
        self.files = files
        self.cpu: list[float] = []

    def __call__(self) -> float:
        """Return the seconds from the start of the command to its end."""
        with tempfile.TemporaryDirectory() as slot:
            for name, data in self.files.items():
                Path(slot, name).write_bytes(data)
            environment = {"PATH": f"{Path(sys.executable).resolve().parent}:{os.defpath}"}
            before = os.times()
            began = time.perf_counter()
            subprocess.run(self.command, check=True, cwd=slot, env=environment, timeout=_TIME_LIMIT)
            elapsed = time.perf_counter() - began
            after = os.times()
            self.cpu.append(
                after.children_user
                + after.children_system
                - before.children_user
                - before.children_system
            )
            if self.files and Path(slot, "out").read_bytes() != self.files["in"]:
                raise ValueError("this is not what the slave was to return")
            return elapsed


def contestants(
    scratch: Path, packages: Sequence[str], mirror: str
) -> tuple[dict[str, Contestant], dict[str, str]]:
    """Return who is measured, and what a volunteer downloads for each, in words."""
    key = signing.generate()
    public_key = signing.public_key(key)
    signed = signing.sign_archive(uncompressed_zip({"app_slave.py": _SLAVE}), "app_slave.py", key)
    files = {"slave.zip": signed, "in": codec.encode(7), "init_data.xml": b"<app_init_data>\n"}
    target = f"{os.uname().machine}-unknown-linux-gnu"
    here = next(platform for platform, each in TARGETS.items() if each == target)
    version = build.AppVersion("pyboinc", "1.0", here, public_key)
    builder = Builder(scratch, packages, mirror)
    builder.fetch([version.platform])
    forms = {
        "python3 form": system_python.build(version),
        "self-contained": builder.build(version)[0],
    }
    found = {NOTHING: Contestant([sys.executable, "-I", "-c", "pass"], {})}
    sizes = {}
    for form, built in forms.items():
        build.write_version(version, scratch / form, built)
        found[form] = Contestant([version.directory(scratch / form) / next(iter(built))], files)
        compressed = sum(len(gzip.compress(data, compresslevel=6)) for data in built.values())
        sizes[form] = f"{sum(map(len, built.values())):,} bytes, {compressed:,} with gzip"
    return found, sizes


def main() -> int:
    """Measure in turns; print medians, ratios and sizes."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--rounds", type=int, default=11, help="turns for each (11)")
    parser.add_argument("--with", dest="packages", action="append", default=[])
    parser.add_argument("--mirror", default="", help="where CPython comes from")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        who, sizes = contestants(Path(scratch), arguments.packages, arguments.mirror)
        found, gone = in_turns(who, arguments.rounds)
    if gone:
        print("\n".join(gone.values()))
        return 1
    print(f"medians of {arguments.rounds} interleaved rounds, Python {sys.version.split()[0]}")
    middle = {name: median(seconds) for name, seconds in found.items()}
    for name, seconds in middle.items():
        cpu = median(who[name].cpu)
        print(
            f"{name:18} {seconds * 1000:7.1f} ms, {cpu * 1000:6.0f} ms of a processor  "
            f"{seconds / middle[NOTHING]:6.2f} x {NOTHING}  {sizes.get(name, '')}"
        )
    return 0


if __name__ == "__main__":
    sys.exit(main())
