"""Records each *run* of a program, and decides whether a process resumes an earlier one.

A run is one process, with all its pools and phases.  It is *interrupted* if it was killed or
stopped, or if it ended with open or failed jobs.  The next process resumes it if its conditions
and its data are unchanged.  Any other process is a new run.  For example, the same command resumes
after ``kill -9``, but not after an edit.

Start with ``current.py``, which applies that rule.  The other modules gather its facts:

* ``conditions.py``: the code, command line, packages and environment variables;
* ``data_files.py``: the files that existed at the start;
* ``write_log.py``: the files that a run is known to have written, which are not its data;
* ``history.py``: the stored runs, and which of them has made each job.
"""
