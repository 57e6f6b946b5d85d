import time

from app_types import Output
from counting import count_run

from pyboinc import pyboinc_get_input, pyboinc_return_output

number = pyboinc_get_input().number
count_run(number)
time.sleep(0.05)  # so that some are not begun when the master is killed
pyboinc_return_output(Output(number**2))
