from app_types import Output

from pyboinc import *  # noqa: F403  as BOINC's design document has it

number = pyboinc_get_input().number  # noqa: F405
pyboinc_fraction_done(fraction=0.5)  # noqa: F405
if pyboinc_load_checkpoint() is None:  # noqa: F405
    pyboinc_save_checkpoint(state={"number": number})  # noqa: F405
pyboinc_send_trickle_up(text="half of it")  # noqa: F405
if number == 3:
    raise ValueError("three")
pyboinc_return_output(output=Output(number**2))  # noqa: F405
