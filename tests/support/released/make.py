"""Record the data that a release stores.

    python tests/support/released/make.py COMMIT

checks COMMIT out into a scratch directory, installs it in an environment of its own, runs
programs with it, and writes ``tests/data/released/COMMIT/``.  The tests in ``test_released_*.py``
then open that with every later version.  It needs git and a package index.  Data that is there
already is rewritten.  The scripts use the current commands and module names, so COMMIT must be
recent.

All is made below :data:`SCRATCH`, so that what is kept names no path of the developer's.
"""

from __future__ import annotations

import io
import lzma
import os
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Mapping
from pathlib import Path

HERE = Path(__file__).resolve().parent
SCRATCH = Path("/tmp/pyboinc-released")
SOURCE = SCRATCH / "source"
SUPPORT = SOURCE / "tests/support"
"""The release's own test helpers."""

PYTHON = SCRATCH / "env/bin/python"
WORK = SCRATCH / "work"


def main(commit: str) -> None:
    """Make all data of *commit*."""
    import job_directories
    import volunteers_and_projects

    checkout = HERE.parents[2]
    data = checkout / "tests/data/released" / commit
    shutil.rmtree(SCRATCH, ignore_errors=True)
    WORK.mkdir(parents=True)
    run("git", "-C", checkout, "worktree", "prune")
    run("git", "-C", checkout, "worktree", "add", "--quiet", "--detach", SOURCE, commit)
    try:
        run(sys.executable, "-m", "venv", SCRATCH / "env")
        packages = ("--editable", f"{SOURCE}[conda]", "pytest", "joblib")
        run(PYTHON, "-m", "pip", "install", "--quiet", *packages)
        data.mkdir(parents=True, exist_ok=True)
        job_directories.make(data)
        volunteers_and_projects.make(data)
        record_labs(data)
    finally:
        run("git", "-C", checkout, "worktree", "remove", "--force", SOURCE)
        shutil.rmtree(SCRATCH)


def record_labs(data: Path) -> None:
    """Write what ``labs.py`` and the scripts ``lab_*.py`` record into *data*."""
    scripts = {
        "lab": "labs.py",
        "lab_batches": "lab_batches.py",
        "lab_files": "lab_files.py",
        "lab_programs": "lab_programs.py",
    }
    for name, script in scripts.items():
        run(PYTHON, HERE / script, SUPPORT, WORK)
        (WORK / name / "lab/reserve").unlink()  # megabytes of padding, which a lab makes again
        if name == "lab_batches":  # the optional compressed copies would double its size
            for copy in (WORK / name).glob("lab/downloads/built/*.gz"):
                copy.unlink()
        pack(data / f"{name}.tar.xz", WORK / name)


def run(
    *command: object,
    directory: Path = SCRATCH,
    environment: Mapping[str, str] | None = None,
    status: int = 0,
) -> str:
    """Run *command* in *directory* and return its stdout; it must end with *status*."""
    own = {name: text for name, text in os.environ.items() if not name.startswith("PYBOINC_")}
    done = subprocess.run(
        [str(word) for word in command],
        cwd=directory,
        env={**own, "PYTHONDONTWRITEBYTECODE": "1", **(environment or {})},
        capture_output=True,  # a master would record the path of a file that its stderr goes to
        stdin=subprocess.DEVNULL,
        text=True,
        check=False,
    )
    sys.stderr.write(done.stderr)
    if done.returncode != status:
        raise SystemExit(f"{command} ended with {done.returncode}, not {status}")
    return done.stdout


def pack(archive: Path, *paths: Path) -> None:
    """Write *paths* into *archive*, with nothing of who made it, or when."""

    def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = member.mtime = 0
        member.uname = member.gname = ""
        return member

    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        for path in sorted(paths):
            tar.add(path, path.name, filter=anonymous)
    # Unlike gzip, xz stores the many copies of PyBOINC's code in a pool's directory only once.
    archive.write_bytes(lzma.compress(packed.getvalue()))


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    sys.path[:0] = [str(HERE), str(HERE.parent)]
    main(sys.argv[1])
