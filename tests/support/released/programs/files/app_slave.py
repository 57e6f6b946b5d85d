from pathlib import Path

from counting import count_run

from pyboinc import pyboinc_get_input, pyboinc_return_output

number = pyboinc_get_input()
count_run(number)
Path("table.csv").write_text(f"{number**2},{Path('reference.bin').read_bytes()[-1]}")
Path("plots").mkdir()
Path(f"plots/{number}.txt").write_text(Path(f"scans/{number % 3}.txt").read_text().strip())
pyboinc_return_output(number)
