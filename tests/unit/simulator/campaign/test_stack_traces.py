"""A silent master says where it is, and survives the question."""

import subprocess
import sys

from pyboinc_simulator.campaign.masters.stack_traces import SAFE_SIGNAL

BUSY_PROGRAM = """\
import os
from pyboinc_simulator.campaign.masters.stack_traces import write_stack_on_signals
def recurse(depth):
    return depth and sum(recurse(depth - 1) for _ in range(2))
write_stack_on_signals(1)
os.write(1, b"<module>\\n")
while True:
    recurse(12)
"""


def test_busy_master_survives_many_requests_for_its_stack():
    with subprocess.Popen([sys.executable, "-c", BUSY_PROGRAM], stdout=subprocess.PIPE) as master:
        try:
            for _ in range(300):
                assert any(b"<module>" in line for line in master.stdout)
                master.send_signal(SAFE_SIGNAL)
        finally:
            master.kill()
