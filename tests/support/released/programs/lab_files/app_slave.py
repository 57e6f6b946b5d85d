from pathlib import Path

from pyboinc import pyboinc_get_input, pyboinc_return_output

number = pyboinc_get_input()
Path("table.csv").write_text(Path(f"scans/{number}.txt").read_text().upper())
pyboinc_return_output(number)
