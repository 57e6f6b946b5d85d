"""A discrete-event simulation of a BOINC project: one server, many hosts and a virtual clock.

A *job* (BOINC's workunit) is computed as one or more *instances* (BOINC's results), each on one
*host*.  A *task* is an instance that has been sent to a host.  Start reading at ``world.py``.
"""
