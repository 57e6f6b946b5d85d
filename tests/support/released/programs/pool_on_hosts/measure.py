"""Two stages of calls on hosts.  Their files and results have texts that none would draw again.

A file reaches a host in each possible way: the first call reads it, ``include`` or an argument
names it, or an earlier call has returned it.
"""

import secrets
import time
from pathlib import Path

from pyboinc import ProcessPoolExecutor


def measure(scan):
    time.sleep(0.1)  # so that some have not started when the program is killed
    number = int(Path(scan).read_text())
    factor = int(Path("factor.txt").read_text())
    offset = int(Path(f"tables/{number % 2}.txt").read_text())
    sample = Path(f"samples/{number}.txt")
    sample.parent.mkdir(exist_ok=True)
    sample.write_text(f"{number * factor + offset} {secrets.token_hex(4)}")
    return str(sample), secrets.token_hex(4)


def summarize(sample):
    value = int(Path(sample).read_text().split()[0])
    summary = Path(f"summary_{Path(sample).stem}.csv")
    summary.write_text(f"{-value} {secrets.token_hex(4)}")
    return str(summary), secrets.token_hex(4)


if __name__ == "__main__":
    files = {"include": ["tables"], "outputs": ["samples/", "summary_*.csv"]}
    with ProcessPoolExecutor(serve="127.0.0.1:0", **files) as pool:
        samples = []
        scans = [f"scans/{number}.txt" for number in range(8)]
        for path, text in pool.map(measure, scans, buffersize=3):
            print(Path(path).read_text(), text, flush=True)
            samples.append(path)
        for path, text in pool.map(summarize, samples[:2] + samples[-2:]):
            print(Path(path).read_text(), text, flush=True)
