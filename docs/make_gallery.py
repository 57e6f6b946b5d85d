"""Regenerate the plots of the gallery from real runs of the examples.

    python docs/make_gallery.py

Needs PyBOINC with its ``examples`` extra, and Matplotlib.
"""

from __future__ import annotations

import re
import runpy
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import matplotlib.pyplot as plt

DOCS = Path(__file__).resolve().parent
EXAMPLES = DOCS.parent / "examples"


def run(name: str, directory: Path, *scripts: str) -> str:
    """Run the *scripts* of an example in *directory*; return what the last one prints."""
    shutil.copytree(EXAMPLES / name, directory, dirs_exist_ok=True)
    outputs = [
        subprocess.check_output([sys.executable, script], cwd=directory, text=True)
        for script in scripts
    ]
    return outputs[-1]


def asteroids(directory: Path) -> None:
    run("asteroid_search", directory, "make_exposures.py", "app_master.py")
    finds = sorted(directory.glob("finds/*.pgm"))
    for number, path in enumerate(finds, start=1):
        row, column = map(int, path.stem.split("_"))
        plt.subplot(1, len(finds), number)
        plt.imshow(plt.imread(path), cmap="gray")
        plt.plot(column, row, "o", markersize=20, fillstyle="none", color="orange")
        plt.axis((column - 40, column + 40, row + 40, row - 40))
        plt.title(f"Asteroid at ({row}, {column})")


def evolution(directory: Path) -> None:
    printed = run("evolution", directory, "app_master.py")
    plt.plot(list(map(int, re.findall(r"lowest energy is (\d+)", printed))), "o-")
    plt.xlabel("Generation")
    plt.ylabel("Lowest energy")


def classifier(directory: Path) -> None:
    printed = run("hyper_parameters", directory, "app_master.py")
    for c, gamma, mean, error in re.findall(r"(\S+) +(\S+) +(\S+) \+- (\S+)", printed):
        label = f"C = {c}\ngamma = {gamma}"
        plt.errorbar([label], [float(mean)], [float(error)], fmt="o", color="C0", capsize=4)
    plt.ylabel("Accuracy")


def orbits(_directory: Path) -> None:
    farthest = runpy.run_path(str(EXAMPLES / "pools/scan_orbits.py"))["farthest"]
    speeds = [1 + step / 100 for step in range(30)]
    plt.plot(speeds, list(map(farthest, speeds)), "o-")
    plt.xlabel("Starting speed")
    plt.ylabel("Farthest distance")


if __name__ == "__main__":
    for draw in (asteroids, evolution, classifier, orbits):
        plt.figure(figsize=(7.5, 3.2), layout="constrained")
        with tempfile.TemporaryDirectory() as temporary:
            draw(Path(temporary))
        plt.savefig(DOCS / "images" / f"gallery-{draw.__name__}.png", dpi=90)
