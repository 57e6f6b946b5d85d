from pyboinc import pyboinc_call, pyboinc_master


def make_calls():
    pyboinc_call("app_slave.py", b"\n" * 1_200_000)  # too large for one request to a lab


pyboinc_master(make_calls, print, programs=["tool=1"])
