"""Makes a pool's call do on a host what it would do on this computer.

A call finds its files at the same relative paths, and what it writes, prints and logs comes home.
Which files those are is found by experiment, never from the program's text, and never from what a
host says alone.  For example, if one tried call writes ``plots/1.png`` and another ``plots/8.png``,
hosts may return ``plots/[0-9]*.png``.

* ``comparison.py`` runs a call here as usual and in a sandbox, and gives the sandbox the files that
  it turns out to need.  ``trial_writes.py`` keeps the former run from changing the user's files.
* ``file_patterns.py`` generalises from the files of the tried calls to those of the others.  The
  patterns are kept in ``derived_inputs.py`` and ``derived_outputs.py``.  ``output_trials.py``
  finds out how calls share a file, and which files a quorum can agree on.
* ``job_inputs.py`` puts a job together, with the files and directories that its calls need.
* ``call_review.py`` looks at each call that comes back.  If it has missed a file, or has written
  one that no pattern covers, it is tried here too.
* ``appends.py`` and ``messages.py`` deliver what a call has appended, printed and logged.
* ``refusals.py`` keeps a program from overlooking that its calls could not be run.
"""
