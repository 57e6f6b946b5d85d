"""``make sweep``: run the parts of the full sweep, print their counts, fail if one fails.

    python -m sweep [--seed N] [--only PATTERN] [--record] [PART ...]

With --record the counts are written into results.json, with the commit that they are of.  Those of
parts that were not run stay.
"""

from __future__ import annotations

import argparse
import datetime
import importlib
import json
import secrets
import subprocess
import sys
import time
from pathlib import Path

from source import ROOT

from sweep import Part

PARTS = {
    "syscalls": "a fault at each system call of master, emulator and recovery",
    "pairs": "a kill in the recovery from a kill, all pairs",
    "disk_states": "every state of the disk that a power cut may leave",
    "hostile": "hostile results, one for each technique",
    "fuzz": "mutated and grown pickles",
    "races": "masters and verbs at the same moment, and pieces of two moments put together",
    "changed": "a master whose program was changed, killed before each of its steps",
    "boinc": "a master on a BOINC project killed before each of its steps",
    "served": "the process of a served project killed before each of its steps",
    "simulated": "a simulated master killed before each of its steps",
    "soak": "many jobs, with kills all the while",
}
"""The parts, in their order, and what each tries."""

RESULTS = Path(__file__).parent / "results.json"


def run(name: str, seed: int, only: str) -> tuple[Part, float]:
    """Run one part; return what it tried and how long it took (s)."""
    started = time.monotonic()
    print(f"{name}: {PARTS[name]} ...", flush=True)
    part = importlib.import_module(f"sweep.{name}").sweep(seed, only)
    return part, time.monotonic() - started


def record(name: str, part: Part, seed: int, path: Path = RESULTS) -> None:
    """Write the counts of one part into the file *path*, in the place of its earlier ones."""
    head = ["git", "describe", "--always", "--dirty"]
    commit = subprocess.run(head, cwd=ROOT, capture_output=True, text=True, check=False)
    results = json.loads(path.read_text()) if path.exists() else {}
    results[name] = {
        "commit": commit.stdout.strip() or "unknown",
        "date": str(datetime.date.today()),
        "seed": seed,
        "failures": len(part.failures),
        "counts": part.counts,
    }
    path.write_text(json.dumps(results, indent=1) + "\n")


def main(arguments: list[str] | None = None) -> int:
    """Run what was asked for; 0 if nothing failed."""
    parser = argparse.ArgumentParser(prog="python -m sweep", description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=", ".join(PARTS))
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6))
    parser.add_argument("--only", default="", metavar="PATTERN", help="what is tried, by name")
    parser.add_argument("--record", action="store_true", help="write results.json")
    options = parser.parse_args(arguments)
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"no such part: {', '.join(sorted(unknown))}; there are {', '.join(PARTS)}")
    print(f"seed {options.seed}")
    results: dict[str, Part] = {}
    for name in options.parts or PARTS:
        part, seconds = run(name, options.seed, options.only)
        results[name] = part
        counted = ", ".join(f"{number:,} {what}" for what, number in part.counts.items())
        print(f"{name}: {counted}: {len(part.failures)} failures, {seconds:.0f} s", flush=True)
        for failure in part.failures:
            print(f"  {failure}")
        if options.record:
            record(name, part, options.seed)
    failures = sum(len(part.failures) for part in results.values())
    print(f"\n{failures} failures")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
