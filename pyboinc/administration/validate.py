"""Validates a result for a project's script that ``pyboinc setup`` has not replaced yet."""

import sys

from pyboinc.backends.boinc.setup.validate import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
