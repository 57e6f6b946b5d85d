"""Makes ``python -m pyboinc`` equivalent to the ``pyboinc`` command."""

from pyboinc.cli import main

main(prog_name="pyboinc")
