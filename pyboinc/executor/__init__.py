"""The *pool* (``ProcessPoolExecutor``, ``Pool`` and ``Executor``): runs calls as BOINC jobs.

A call passes through these modules, in order:

* ``executor.py`` implements the interface of ``concurrent.futures``;
* ``function_snapshot.py`` forks a copy of the program at a function's first call (if forking is
  unsafe, ``fresh_import.py`` builds one), and ``call_pickler.py`` encodes the call;
* ``session.py`` runs the master, ``pool_master.py``, in a thread fed by ``inbox.py``;
* ``result_matcher.py`` looks for a valid result of an earlier run (``earlier_results.py``);
* otherwise ``call_queue.py`` groups calls into jobs (``job_sizes.py``);
* the copy (``program_copy.py``) passes the job to a long-lived worker (``workers.py``) or, for
  private files, to a fork of its own (``job_server.py``);
* ``local_runner.py`` executes the call in that process, and ``call_recorder.py`` records what it
  uses (``file_journal.py``, ``unobserved_files.py``, ``worker_memory.py``);
* ``pending_jobs.py`` sets the future's result or exception (``job_output.py``).

Volunteers' computers have no copy of the program, so they need more steps:

* ``function_for_volunteers.py`` encodes the variables and calls (``variable_pickler.py``,
  ``call_encoder.py``);
* ``call_queue.py`` gets an archive from ``archive_builder.py``, which packs it
  (``archive_for_volunteers.py``) and tests it before anything is sent (``trials.py``);
* :mod:`pyboinc.slave.calls` executes the calls on the volunteer's computer.
"""
