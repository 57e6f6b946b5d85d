"""Make the data of a release: what it leaves on disk, and what it lets programs say.

    python tests/support/released/make.py COMMIT

checks COMMIT out into a scratch directory, installs it in an environment of its own, runs
programs with it, and writes ``tests/data/released/COMMIT/``.  The tests in
``test_released_*.py`` then hold every later version against that.  It needs git, a package
index, and nothing else; data that is there already is rewritten.  Labs are recorded for releases
since 62d74467; the lab of 0b6a8a18 was recorded by the version of this script in 62d74467.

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
        # Editable: slaves of 320ff60 find numpy only so.
        wanted = ("--editable", f"{SOURCE}[boinc,simulate,serve,conda]", "pytest", "joblib")
        run(PYTHON, "-m", "pip", "install", "--quiet", *wanted)
        data.mkdir(parents=True, exist_ok=True)
        job_directories.make(data)
        interface = run(PYTHON, HERE / "read_interface.py", WORK / "failed")
        (data / "interface.json").write_text(interface)
        volunteers_and_projects.make(data)
        if any((SOURCE / "pyboinc/lab").rglob("administration.py")):
            record_labs(data)
    finally:
        run("git", "-C", checkout, "worktree", "remove", "--force", SOURCE)
        shutil.rmtree(SCRATCH)


def support() -> Path:
    """The directory of the release's own test helpers: ``tests/`` itself up to 0b6a8a18."""
    return SOURCE / ("tests/support" if (SOURCE / "tests/support").exists() else "tests")


def has_files() -> bool:
    """Whether the release has large files and output files, as those since 30e4dc61 do."""
    return (SOURCE / "pyboinc/slave/large_files.py").exists()


def has_gpus() -> bool:
    """Whether the release has GPU jobs and derives a pool's files, as those since f9a1ada7 do."""
    return (SOURCE / "pyboinc/slave/gpus.py").exists()


def has_values() -> bool:
    """Whether the release has large values, pickled results and conda packages: since 8ec9948e."""
    return (SOURCE / "pyboinc/executor/value_store.py").exists()


def sends_environment() -> bool:
    """Whether the release sends a lab all installed packages, as those since 924a661a do."""
    return "minimal_packages" in (SOURCE / "pyboinc/config/table.py").read_text()


def record_labs(data: Path) -> None:
    """Write what ``labs.py`` and the scripts ``lab_*.py`` record into *data*."""
    scripts = {"lab": "labs.py", "lab_batches": "lab_batches.py"}
    if has_files():
        scripts["lab_files"] = "lab_files.py"
    if has_values():
        scripts["lab_programs"] = "lab_programs.py"
    for name, script in scripts.items():
        run(PYTHON, HERE / script, support(), WORK)
        (WORK / name / "lab/reserve").unlink()  # megabytes of padding, which a lab makes again
        if name == "lab_batches":  # the optional compressed copies would double its size
            for copy in (WORK / name).glob("lab/downloads/built/*.gz"):
                copy.unlink()
        pack(data / f"{name}.tar.xz", WORK / name)
    shutil.copyfile(WORK / "routes.json", data / "routes.json")
    # It has megabytes of uploads.
    (data / "door.json.xz").write_bytes(lzma.compress((WORK / "door.json").read_bytes()))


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
