"""What masters, backends and servers all know about jobs.

* ``jobdir/`` is the job directory, where a master keeps its calls and results.
* ``backend_api/`` is the interface between a master and whatever runs its jobs.
* ``project/`` has BOINC's rules and the scheduling policy, as pure functions.
* ``waits/`` decides why jobs wait.

For example, ``project/`` decides that a job has had too many errors.  A backend reports that as a
``Failure`` of ``backend_api/``, which ``jobdir/`` stores until the master has handled it.
"""
