"""Every second job asks for a GPU."""

from pyboinc import pyboinc_call, pyboinc_master

devices = {}


def make_calls():
    for number in range(8):
        limits = {"gpus": 1, "gpu_memory": "4GB"} if number % 2 else {}
        pyboinc_call("app_slave.py", number, **limits)


pyboinc_master(make_calls, lambda output: devices.update(output))
print([devices[number] for number in range(8)])
