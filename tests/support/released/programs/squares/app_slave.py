from app_types import Output
from counting import count_run

from pyboinc import pyboinc_get_input, pyboinc_return_output

number = pyboinc_get_input().number
count_run(number)
pyboinc_return_output(Output(number**2))
