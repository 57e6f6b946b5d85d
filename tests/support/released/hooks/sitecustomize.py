"""Loaded by each Python that ``labs.py`` starts.

It hides the computer's name.  It also creates the file ``$RELEASED_WAITING`` once a lab has
answered a master's request for results, and so has all of its jobs.
"""

import os
from pathlib import Path

_system = os.uname()
os.uname = lambda: os.uname_result((_system.sysname, "laptop", *_system[2:]))

if "RELEASED_WAITING" in os.environ:
    from pyboinc.lab.backend import api_client

    class ObservedExchange(api_client._Exchange):
        def __init__(self, url, path, *rest):
            super().__init__(url, path, *rest)
            self._asks_for_results = path.endswith("/news")

        def read_response(self):
            response = super().read_response()
            if self._asks_for_results:
                Path(os.environ["RELEASED_WAITING"]).touch()
            return response

    api_client._Exchange = ObservedExchange
