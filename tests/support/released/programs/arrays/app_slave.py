from app_types import Output, Shape
from counting import count_run

from pyboinc import pyboinc_get_input, pyboinc_return_output

work = pyboinc_get_input()
count_run(work.number)
values = work.values[::-1] if work.shape is Shape.RING else work.values
pyboinc_return_output(Output(work.number, values.sum(), values * 2, work.place))
