"""``pyboinc.Executor``: calls functions of the user's program in jobs.

These files handle a call, in this order:

* ``executor.py`` has the interface of ``concurrent.futures``;
* ``program_function.py`` encodes the call (``program_calls.py``, ``pickles.py``).  At the first
  call of a function it also makes a copy of the program; where that can't be forked,
  ``fresh_import.py`` and ``program_state.py`` do that;
* ``session.py`` runs the master in a thread, and ``inbox.py`` hands the call over to it;
* ``pool_master.py`` takes the result of an earlier run if that still holds
  (``earlier_results.py``).  Otherwise it makes a job with as many calls as ``job_sizes.py`` says
  (``call_queue.py``);
* ``local_runner.py`` does the call in the job, which is a fork of the copy;
* ``pool_master.py`` gives the future its result, or an exception (``exceptions.py``).

Volunteers' computers have no copy of the program.  For them

* ``function_for_volunteers.py`` encodes calls (``call_encoder.py``);
* ``volunteer_call_queue.py`` packs the script with everything that the function needs
  (``archive_for_volunteers.py``, ``program_files.py``), and tells the user what that is
  (``what_travels.py``).  It tries some calls on this computer before anything is sent
  (``trials.py``);
* :mod:`pyboinc.slave.calls` does the calls there.
"""
