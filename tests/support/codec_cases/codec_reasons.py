"""Records the reason for which the loader rejects each hostile payload of `codec_hostile`.

A test compares the current reasons with tests/data/refused.txt, so that a payload cannot come to be
rejected for an unintended reason without anyone noticing.  The file has one line for each reason in
each group of payloads.  Its columns are the reason, the number of payloads rejected for it, the
label of one of them, and the position of the error in that payload.

``PYTHONPATH=tests/support python tests/support/codec_cases/codec_reasons.py``
regenerates the file.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping

import codec_traps
import codec_types
from codec_hostile import PAYLOADS
from source import DATA

from pyboinc.codec import Registry, RejectedResult, decode

REASONS_FILE = DATA / "refused.txt"


def recorded_lines(group: str) -> list[str]:
    """Return the lines that the file has for one *group* of payloads."""
    lines = REASONS_FILE.read_text(encoding="utf-8").splitlines()
    return [line for line in lines if line.startswith(f"{group}: ")]


def format_lines(refusals: Mapping[str, RejectedResult]) -> list[str]:
    """Return the lines of the file for *refusals*, which maps each payload's label to its error."""
    by_reason = defaultdict(list)
    for label, error in sorted(refusals.items()):
        reason, _, place = _without_library_message(str(error)).rpartition(" (at ")
        if "too many combinations" in reason:
            place = "it depends on how many this process has seen"
        by_reason[f"{label.partition(':')[0]}: {reason}"].append((label, place.removesuffix(")")))
    return [
        f"{reason}\t{len(refused)}\t{refused[0][0]}\t{refused[0][1]}"
        for reason, refused in sorted(by_reason.items())
    ]


def _without_library_message(reason: str) -> str:
    """Remove the text of an error raised by Python or numpy, which varies between versions."""
    return re.sub(r"^(\w+(?:Error|Exception)): .*( \(at byte .*)", r"\1\2", reason)


def _refusals() -> dict[str, RejectedResult]:
    classes = Registry.from_modules([codec_traps, codec_types])
    refusals = {}
    for label, data in PAYLOADS.items():
        try:
            decode(data, classes)
        except RejectedResult as error:
            refusals[label] = error
    return refusals


if __name__ == "__main__":
    REASONS_FILE.write_text("\n".join(format_lines(_refusals())) + "\n", encoding="utf-8")
