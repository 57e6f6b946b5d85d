"""Imported by the fork server of a simulation's worker, before it starts any slave."""

from pyboinc_simulator.probes import slave_setup

slave_setup.install()
