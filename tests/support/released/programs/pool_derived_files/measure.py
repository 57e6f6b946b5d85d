"""Calls on hosts whose files no setting names.  Their texts are ones that none would draw again."""

import logging
import secrets
import time
from pathlib import Path

from pyboinc import ProcessPoolExecutor

log = logging.getLogger("scans")


def measure(number):
    time.sleep(0.1)  # so that some have not started when the program is killed
    value = 3 * int(Path(f"scans/{number}.txt").read_text())
    Path(f"samples/{number}.txt").write_text(f"{value} {secrets.token_hex(4)}")
    with open("table.csv", "a") as table:
        table.write(f"{value}\n")
    log.info("measured %d", number)
    return secrets.token_hex(4)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    log.addHandler(logging.FileHandler("scans.log", "w"))
    Path("samples").mkdir(exist_ok=True)
    with ProcessPoolExecutor(serve="127.0.0.1:0") as pool:
        for number, text in enumerate(pool.map(measure, range(8), buffersize=3)):
            print(Path(f"samples/{number}.txt").read_text(), text, flush=True)
