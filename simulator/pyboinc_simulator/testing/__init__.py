"""What the pytest plugin needs besides the checks.

``slave_runs.py`` runs a slave without a master.  ``measurement.py`` adds the lines that masters and
slaves have run to a coverage.py report; ``tracer.py`` records them in those processes.
"""
