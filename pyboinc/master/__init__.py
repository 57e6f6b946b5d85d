"""The master: makes jobs of a program's calls, and gives their results to the program's handlers.

A program calls the two functions in ``functions.py``.  ``master.py`` tells the story of a run, and
``batch.py`` does its steps safely.  They use these files:

* ``caller.py`` finds out which program runs.  ``batch_opening.py`` begins a batch, or goes on with
  the earlier one.  If a slave has changed, ``changed_slaves.py`` asks the user which results count.
* ``phase_calls.py`` lets the program make the calls of a phase, or keeps earlier ones.
  ``origin_of_calls.py`` records what they depend on, and ``program_variables.py`` what
  ``make_calls`` has set.  ``earlier_calls.py`` and ``changes_since_run.py`` find what has changed.
* ``calls.py`` records each call, and ``outcome_loader.py`` loads each outcome.
* ``uncalled.py`` deals with jobs that the program does not call for any more, and ``first_jobs.py``
  stops a batch that is hopeless.

What the user reads is written by ``progress.py``, ``notes.py``, ``doubled_results.py`` and
``failures_text.py``.  ``next_command.py`` builds the commands that messages name.
"""

from __future__ import annotations

import sys


def refuse_windows() -> None:
    """End this process with a message if it runs on Windows."""
    if sys.platform == "win32":
        sys.stderr.write(
            "pyboinc: master programs and the command pyboinc run on Linux and macOS; only "
            "volunteers may have Windows. Here they run in Windows' own Linux: type wsl --install, "
            "open Ubuntu, and install PyBOINC there. Or use a Linux server\n"
        )
        sys.exit(2)
