from app_types import Output

from pyboinc import (
    pyboinc_fraction_done,
    pyboinc_get_input,
    pyboinc_load_checkpoint,
    pyboinc_return_output,
    pyboinc_save_checkpoint,
    pyboinc_send_trickle_up,
)

number = pyboinc_load_checkpoint() or pyboinc_get_input().number
pyboinc_fraction_done(0.5)
pyboinc_save_checkpoint(number)
pyboinc_send_trickle_up(f"square of {number}")
pyboinc_return_output(Output(number**2))
