"""Checks that the hostile pickles in `codec_techniques` really work under the standard `pickle`.

Otherwise the fact that the codec's loader rejects them would prove nothing.  `codec_sacrifice`
loads each pickle in a throwaway process, and reports the effects that it observed.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence

from codec_techniques import TECHNIQUES
from source import CODEC_CASES, IMPORT_PATH


def bites(names: Sequence[str]) -> dict[str, list[str]]:
    """Load the techniques *names* with `pickle`; return the observed effects, by technique."""
    environment = {**os.environ, "PYTHONPATH": IMPORT_PATH}
    with tempfile.TemporaryDirectory() as workdir:
        command = [sys.executable, str(CODEC_CASES / "codec_sacrifice.py"), *names]
        completed = subprocess.run(
            command,
            cwd=workdir,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            check=True,
        )
        return dict(json.loads(completed.stdout.splitlines()[-1]))


def missing_effects(observed: dict[str, list[str]]) -> list[str]:
    """Return a message for each technique whose expected effect is missing from *observed*."""
    return [
        f"{name}: pickle shows {', '.join(observed[name])}, not {TECHNIQUES[name].sees}"
        for name in observed
        if not {"nothing", *observed[name]} & set(TECHNIQUES[name].sees.split("|"))
    ]
