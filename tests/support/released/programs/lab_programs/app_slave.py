import subprocess

from pyboinc import pyboinc_get_input, pyboinc_return_output

lines = subprocess.check_output(["tool"], input=pyboinc_get_input())
pyboinc_return_output(lines.decode())
