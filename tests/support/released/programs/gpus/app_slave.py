import os
import time

from counting import count_run

from pyboinc import pyboinc_get_input, pyboinc_return_output

number = pyboinc_get_input()
count_run(number)
time.sleep(0.1)  # so that some are not begun when the master is killed
pyboinc_return_output({number: os.environ.get("CUDA_VISIBLE_DEVICES")})
