"""The keys of a lab's members, and the HTTP API through which their masters submit jobs.

For example, ``master_api.py`` receives a master's calls, ``access_keys.py`` checks its key,
``master_schema.py`` validates the request against ``master_requests.py``, and ``master_session.py``
carries it out.
"""
