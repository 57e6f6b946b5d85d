"""Runs a pool's calls *in place*: on hosts that share the disk, with the user's own Python.

Such a job is what a spawned local worker would run, so nothing is sent, translated or returned as a
file.  Its archive is that of a local job, with a slave of two lines::

    from pyboinc.executor.in_place.task import run
    run()

The modules are:

    function.py        in the program: saves its state, and permits its jobs
    saved_sources.py   keeps later edits of the user's code out of a run
    permits.py         lets only the jobs run that the present run has signed
    leases.py          lets only one instance of a job run at a time
    task.py            on a host: the BOINC task, which holds the lease and supervises the worker
    worker.py          on a host: imports the script, and makes the calls
    checkpoints.py     on a host: lets a call resume on any other
    temporary_paths.py in the program: lists its temporary files, which hosts may lack
    stand_ins.py       on a host: notices a call that needs one of those
    left_files.py      in the program: notices that the script needs a file left in a stand-in
    visibility.py      waits until a network file system shows what a call has written
"""
