"""Gives each job of a pool its own view of the program's files (``private_files=True``).

Calls that use the same file names would overwrite each other's files if they ran at the same time.
With *private files*, a job's writes are hidden from other jobs, and are applied to the real
directory when the job ends::

    def solve(mesh):
        Path("input.dat").write_text(mesh)  # no other running job sees this file
        return subprocess.check_output(["solver", "input.dat"])

    with pyboinc.Executor() as pool:
        outputs = list(pool.map(solve, meshes))

* ``private_view.py`` gives a job its view, by mounting overlays (``system/overlays.py``).
* ``sharing_hook.py`` exempts files such as databases from the view (``shared_files.py``), and lets
  jobs exclude each other by creating a file (``lock_files.py``).
* ``own_files.py`` collects what the job wrote, and ``files_in_place.py`` applies that to the real
  files.
* ``file_use.py`` and ``conflicts.py`` find the jobs that must be redone, because applying their
  files would undo another job's write.
* ``unfinished_jobs.py`` keeps the files of jobs that died.

Where the system allows no overlays, the jobs use the real files, and so run one at a time.
"""
