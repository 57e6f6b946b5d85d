"""Shows a simulated program its whole repository, and keeps it from changing the original.

The program runs in a *mirror*: a temporary directory in which each file has its absolute path, so
that ``/home/ada/study/fit.py`` is ``MIRROR/home/ada/study/fit.py``.  The mirror holds the
repository, and the program's versions of any other files that it writes.  For example::

    with closing(Workspace(["/study"], "/study", scratch / "files", scratch)) as workspace:
        with guard.applied(workspace.view):
            os.remove("/study/results.csv")
        print(list(workspace.changes()))  # ["/study/results.csv"], which still exists

The simulator prepares the mirror:

* ``survey.py`` finds the repository, and lists what a copy of it needs.
* ``trees.py`` puts a directory tree into the mirror, as a copy or as an overlay.
* ``workspace.py`` owns the mirror.  It finds what a run has changed, and undoes that.
* ``consent.py`` asks the user if the kernel cannot guard the originals.

Each process that runs the user's code gets a ``View`` (``view.py``), and installs ``guard.py``:

* ``redirection.py`` decides which file a path stands for.
* ``file_functions.py`` applies that to Python's functions, and ``imports.py`` to modules.
* ``mounts.py`` lets the kernel do the same for C code and subprocesses, where that is allowed.
* ``pyboinc/system/landlock.py`` refuses every other write, except to those in ``caches.py``.
"""
