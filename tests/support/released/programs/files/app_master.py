"""Each job reads a file of its own and one that all jobs share, and returns two files."""

from pyboinc import pyboinc_call, pyboinc_master

lines = []


def make_calls():
    for number in range(8):
        pyboinc_call("app_slave.py", number, include=[f"scans/{number % 3}.txt"])


def handle_result(output, job):
    texts = (f"{name}={path.read_text()}" for name, path in job.files.items())
    lines.append(" ".join([str(output), *texts]))


pyboinc_master(make_calls, handle_result, include=["reference.bin"], outputs=["*.csv", "plots/"])
print(*sorted(lines), sep="\n")
