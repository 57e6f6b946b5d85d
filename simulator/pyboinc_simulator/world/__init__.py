"""A discrete-event simulation of a BOINC project: one server, many hosts and a virtual clock.

A *task* is an instance that has been sent to a host.  Start reading at ``world.py``.
"""
