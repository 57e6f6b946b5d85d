"""Runs a pool's calls *in place*: on hosts that share the disk, with the user's own Python.

Such a job does what a spawned local worker would do, so no files are sent, translated or returned.
Its archive is that of a local job, plus a two-line slave script::

    from pyboinc.pools.in_place.task import run
    run()

The modules are:

    function.py         in the program: saves the state from which workers start
    saved_sources.py    keeps later edits of the user's code out of a run
    permits.py          lets a job run only while the current run has signed it
    leases.py           lets only one instance of a job run at a time
    task.py             on a host: the BOINC task, which holds the lease and supervises the worker
    worker.py           on a host: imports the script, and makes the calls
    checkpoints.py      on a host: lets a call resume on any other host
    temporary_paths.py  in the program: lists its temporary files, which hosts may lack
    stand_ins.py        on a host: detects a call that needs one of those files
    left_files.py       in the program: detects that it needs a temporary file left on a host
    script_files.py     makes the script's new files visible on a host, despite NFS caching
    written_paths.py    on a host: finds the paths at which a call has left something
    visibility.py       makes a call's new files visible in the program, despite NFS caching
"""
