"""Drop-in replacements for Python's process pools, which run function calls as BOINC jobs.

A *pool* is a ``ProcessPoolExecutor``, an ``Executor`` or a ``Pool``.  It caches results on disk, so
a program that is run again computes only the calls that are new or whose inputs have changed::

    from pyboinc import ProcessPoolExecutor

    def square(x):
        return x * x

    with ProcessPoolExecutor() as pool:
        print(list(pool.map(square, range(4))))  # [0, 1, 4, 9]

A call that runs on this computer passes through these modules, in order:

* ``executor.py`` implements the interface of ``concurrent.futures``.
* ``function_snapshot.py`` forks a copy of the program at a function's first call.  If forking is
  unsafe, ``fresh_import.py`` builds the copy in a new interpreter.
* ``call_pickler.py`` pickles the call.
* ``inbox.py`` passes it to the pool's master (``pool_master.py``), which ``session.py`` runs in a
  background thread.
* ``result_matcher.py`` looks for a valid result of an earlier run (``earlier_results.py``).
  That depends on the call's ``effects.py``, and on whether that run finished (``run_history.py``).
* If there is none, ``call_queue.py`` groups the call with others into a job (``job_sizes.py``).
* The program copy (``program_copy.py``) passes the job to a long-lived worker process
  (``workers.py``).  If the job needs *private files*, so that other jobs do not see its writes
  until it ends, it gets a fresh fork (``job_server.py``).
* ``local_runner.py`` executes the call in that process, and ``call_recorder.py`` records which
  files it uses (``file_journal.py``, ``unobserved_files.py``, ``worker_memory.py``).
  ``worker_variables.py`` notices changes to the program's variables.
* ``pending_jobs.py`` sets the future's result or exception, from the job's output
  (``job_output.py``) or while the job is still running (``finished_calls.py``).

Volunteers' computers have no copy of the program, so a call for them needs more steps:

* ``function_for_volunteers.py`` encodes the variables and calls (``variable_pickler.py``,
  ``call_encoder.py``), or explains why that is impossible (``unsendable_objects.py``).  For a
  lab, it adds the modules that calls may import later (``late_imports.py``).
* ``call_queue.py`` gets an archive from ``archive_builder.py``, which packs it
  (``archive_for_volunteers.py``) and tests it before anything is sent (``trials.py``,
  ``trial_files.py``).  ``remote/`` works out which files the calls need, and which come home.
* :mod:`pyboinc.slave.calls` executes the calls on the volunteer's computer, and stops early if
  they take far too long (``overruns.py``).
"""
