"""Each job has a file of its own and two cores, and returns a file."""

from pyboinc import pyboinc_call, pyboinc_master

tables = []


def make_calls():
    for number in range(6):
        pyboinc_call("app_slave.py", number, include=[f"scans/{number}.txt"])


def handle_result(output, job):
    tables.append(f"{output}:{job.files['table.csv'].read_text().strip()}")


pyboinc_master(make_calls, handle_result, outputs=["*.csv"], cores=2)
print(*sorted(tables))
