"""``pyboinc.Executor``, the *pool*: runs calls of the user's functions as BOINC jobs.

A call passes through these modules, in order:

* ``executor.py`` implements the interface of ``concurrent.futures``;
* ``program_function.py`` encodes the call (``program_calls.py``, ``pickles.py``).  On a function's
  first call it also forks a copy of the program; if forking is unsafe, ``fresh_import.py`` and
  ``program_state.py`` build the copy in a new process;
* ``session.py`` runs the master, which manages the jobs, in a thread fed by ``inbox.py``;
* ``pool_master.py`` reuses the result of an earlier run if it is still valid
  (``earlier_results.py``), or else groups calls into jobs (``call_queue.py``, ``job_sizes.py``);
* ``local_runner.py`` executes the call in the job's process, a fork of the copy;
* ``pool_master.py`` sets the future's result or exception (``exceptions.py``).

Volunteers' computers have no copy of the program, so they need more steps:

* ``function_for_volunteers.py`` encodes the calls (``call_encoder.py``);
* ``volunteer_call_queue.py`` packs the script and everything the function needs
  (``archive_for_volunteers.py``, ``program_files.py``), lists it for the user
  (``what_travels.py``), and tests some calls locally before anything is sent (``trials.py``);
* :mod:`pyboinc.slave.calls` executes the calls on the volunteer's computer.
"""
