"""Calls on hosts that read two large files: ``include`` names one, and an argument the other."""

import os
import secrets
import time
from pathlib import Path

from pyboinc import Pool


def last_byte(path):
    with open(path, "rb") as file:
        file.seek(-1, os.SEEK_END)
        return file.read()[0]


def measure(scan, number):
    time.sleep(0.1)  # so that some have not started when the program is killed
    value = number * last_byte(scan) + last_byte("reference.bin")
    Path(f"sample_{number}.txt").write_text(f"{value} {secrets.token_hex(4)}")
    return secrets.token_hex(4)


if __name__ == "__main__":
    with Pool(serve="127.0.0.1:0", include=["reference.bin"], outputs=["sample_*.txt"]) as pool:
        results = [pool.apply_async(measure, ("scan.bin", number)) for number in range(2)]
        for number in range(6):
            text = results[number].get()
            if number < 4:
                results.append(pool.apply_async(measure, ("scan.bin", number + 2)))
            print(Path(f"sample_{number}.txt").read_text(), text, flush=True)
