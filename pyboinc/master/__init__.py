"""The master: turns a program's calls into jobs, and passes their results to its handlers.

A user's program calls the two functions in ``functions.py``.  ``master.py`` drives a run, and
``batch.py`` makes each step crash-safe.  The other modules support them:

* ``caller.py`` identifies the running program.  ``batch_opening.py`` starts or resumes a batch. If
  a slave has changed, ``changed_slaves.py`` asks the user which results to keep.
* ``phase_calls.py`` runs ``make_calls`` or reuses the recorded calls.  ``origin_of_calls.py``
  records what the calls depend on, and ``program_variables.py`` the variables that ``make_calls``
  sets.  ``earlier_calls.py`` and ``changes_since_run.py`` detect changes.
* ``calls.py`` records each call, and ``outcome_loader.py`` loads each output or failure report.
* ``uncalled.py`` manages jobs that the program no longer needs, and ``first_jobs.py`` stops a batch
  whose first jobs all fail.

Messages for the user come from ``progress.py``, ``notes.py``, ``doubled_results.py`` and
``failures_text.py``.  ``next_command.py`` builds the commands that they suggest.
"""

from __future__ import annotations

import sys


def refuse_windows() -> None:
    """Exit with a message if this process runs on Windows."""
    if sys.platform == "win32":
        sys.stderr.write(
            "pyboinc: master programs and the command pyboinc run on Linux and macOS; only "
            "volunteers may have Windows. Here they run in Windows' own Linux: type wsl --install, "
            "open Ubuntu, and install PyBOINC there. Or use a Linux server\n"
        )
        sys.exit(2)
