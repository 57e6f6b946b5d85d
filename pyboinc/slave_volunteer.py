"""The entry point ``python -m pyboinc.slave_volunteer``, which hand-built app versions call."""

import sys

from pyboinc.slave.volunteer import command

if __name__ == "__main__":
    command(sys.argv[1:])
