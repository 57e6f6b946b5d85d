"""Lets a sandbox end before its calls do, without that counting as a crash."""

from __future__ import annotations

import os
from pathlib import Path
from typing import NoReturn

from pyboinc.slave_detection import IN_SLOT

_MARKER = "exited_early"


def exit_early() -> NoReturn:
    Path(os.environ[IN_SLOT], _MARKER).touch()
    os._exit(0)


def has_exited_early(slot: str) -> bool:
    return Path(slot, _MARKER).exists()
