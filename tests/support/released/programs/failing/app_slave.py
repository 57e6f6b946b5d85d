from app_types import Output
from counting import count_run, is_mended

from pyboinc import pyboinc_get_input, pyboinc_return_output

number = pyboinc_get_input().number
count_run(number)
if number == 7 and not is_mended():
    raise ValueError("seven again")
pyboinc_return_output(Output(number**2))
