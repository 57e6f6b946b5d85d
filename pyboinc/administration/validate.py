"""The old entry point of the validator, which scripts installed in early projects still call."""

import sys

from pyboinc.backends.boinc.setup.validate import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
