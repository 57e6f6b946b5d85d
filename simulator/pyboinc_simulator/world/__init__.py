"""A discrete-event simulation of a BOINC project: one server, many hosts and a virtual clock.

``world.py`` builds the simulation and runs it on ``clock.py``.  ``host.py`` models a computer and
its client; ``reliability.py`` draws its errors.  ``server.py`` models the server, with its queue of
unsent work (``feeder.py``), timers (``daemons.py``), host ratings (``trust.py``) and workunit rules
(``state_table.py``).  ``jobs.py`` defines shared records and ``policies.py`` the settings.
"""
