"""How quickly a program's calls become jobs of a BOINC project, and in how much memory.

    python benchmarks/boinc_submit.py [--jobs 20000] [--rounds 3]

A program is measured from its start to the last row in the project's database.  Beside it, in the
same rounds, what somebody would type who had all inputs as files: copy them into the project, and
run create_work.  That is a stand-in for BOINC's (tests/support/boinc_project/tools.py), which does
nothing but its INSERTs into a real MariaDB (Debian's packages mariadb-server-core and
mariadb-client-core).
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

from measuring import NoAnswer, environment, in_turns, median, verdict

sys.path.insert(0, str(Path(__file__).parents[1] / "tests/support"))

from boinc_project.place import FANOUT, StandIn
from boinc_project.tools import hierarchy

from pyboinc.backends.boinc.create_work import JobShape, input_template
from pyboinc.config.limits import Limits

PROGRAM = "program to rows"
BY_HAND = "by hand"
_RATE = 5_000
_SHARE = 0.5
_MEMORY = 200
_INPUT = 200
_MASTER = """\
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    for number in range({jobs}):
        pyboinc_call("app_slave.py", (number, "x" * 180))

pyboinc_master(make_calls, print)
"""
_SLAVE = "from pyboinc import pyboinc_get_input, pyboinc_return_output\n"


class Bench:
    """A stand-in project, and batches one after the other."""

    def __init__(self, root: Path, jobs: int) -> None:
        self.root = root
        self.jobs = jobs
        self.project = StandIn(root / "project")
        self.project.put_program("create_work", alone=True)
        self.peaks: list[float] = []
        """The most memory that each master had, in MB."""
        self._number = 0
        self._inputs = root / "inputs"
        self._inputs.mkdir()
        for number in range(jobs):
            (self._inputs / str(number)).write_bytes(b"x" * _INPUT)

    def program(self) -> float:
        """Jobs a second of a program, from its start to its last row."""
        self._number += 1
        path = self.root / f"job{self._number}"
        path.mkdir()
        (path / "app_master.py").write_text(_MASTER.format(jobs=self.jobs))
        (path / "app_slave.py").write_text(_SLAVE)
        flags = ("--backend=boinc", "--quiet", f"--signing-key={self.project.key}")
        command = [sys.executable, "app_master.py", f"--project-dir={self.project.root}", *flags]
        with closing(self.project.connect()) as database, database.cursor() as cursor:

            def rows() -> int:
                cursor.execute("select count(*) from workunit")
                return int(cursor.fetchone()[0])

            wanted = rows() + self.jobs
            began = time.perf_counter()
            master = subprocess.Popen(command, cwd=path, env=environment())
            try:
                while rows() < wanted:
                    if master.poll() is not None:
                        raise NoAnswer("the program ended before it had made its jobs")
                    time.sleep(0.02)
                took = time.perf_counter() - began
                status = Path(f"/proc/{master.pid}/status").read_text()
                self.peaks += [
                    int(kilobytes) / 1e3 for kilobytes in re.findall(r"VmHWM:\s+(\d+)", status)
                ]
                return self.jobs / took
            finally:
                master.kill()
                master.wait()

    def by_hand(self) -> float:
        """Jobs a second of copying files that are there, and create_work."""
        self._number += 1
        download = str(self.project.root / "download")
        (self.project.root / "templates/bench_in").write_text(input_template(JobShape(Limits())))
        names = [f"copy_{self._number}_{number}" for number in range(self.jobs)]
        began = time.perf_counter()
        for source, name in [(0, "slave_of_bench"), *enumerate(names)]:
            target = hierarchy(download, FANOUT, name)
            os.makedirs(os.path.dirname(target), exist_ok=True)
            shutil.copyfile(self._inputs / str(source), target)
        command = [str(self.project.root / "bin/create_work"), "--appname", "pyboinc", "--stdin"]
        subprocess.run(
            [*command, "--wu_template", "templates/bench_in"],
            input="".join(f"--wu_name {name} slave_of_bench {name}\n" for name in names).encode(),
            cwd=self.project.root,
            check=True,
        )
        return self.jobs / (time.perf_counter() - began)


def main() -> int:
    """Measure in turns, and print the table."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--jobs", type=int, default=20_000, help="in a batch (20000)")
    parser.add_argument("--rounds", type=int, default=3, help="turns for each (3)")
    parser.add_argument("--directory", help="where all of it is made (default: TMPDIR)")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=options.directory, ignore_cleanup_errors=True) as place:
        bench = Bench(Path(place), options.jobs)
        with closing(bench.project):
            contestants = {PROGRAM: bench.program, BY_HAND: bench.by_hand}
            rates, gone = in_turns(contestants, options.rounds)
    if gone:
        print("\n".join(gone.values()))
        return 1
    print(f"{bench.jobs} jobs with inputs of {_INPUT} bytes; medians of {options.rounds} rounds")
    for name, found in rates.items():
        print(f"{name:18} {median(found):8.0f} jobs/s ({min(found):.0f}..{max(found):.0f})")
    print(verdict(PROGRAM, median(rates[PROGRAM]), "jobs/s", _RATE, True))
    # Neighbours in a round are alike: the median of ratios, not the ratio of medians.
    pairs = zip(rates[PROGRAM], rates[BY_HAND], strict=True)
    share = median([program / by_hand for program, by_hand in pairs])
    print(verdict("a program beside copying and create_work", share, "x", _SHARE, True))
    print(verdict("peak memory of the master", median(bench.peaks), "MB", _MEMORY, False))
    return 0


if __name__ == "__main__":
    os.environ.pop("BOINC_PROJECT_DIR", None)
    sys.exit(main())
