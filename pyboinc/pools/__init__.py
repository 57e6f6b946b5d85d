"""Drop-in replacements for Python's process pools, which run function calls as BOINC jobs.

A *pool* is a ``ProcessPoolExecutor``, an ``Executor`` or a ``Pool``.  It stores results on disk, so
a program that was interrupted computes only the remaining calls::

    from pyboinc import ProcessPoolExecutor

    def square(x):
        return x * x

    with ProcessPoolExecutor() as pool:
        print(list(pool.map(square, range(4))))  # [0, 1, 4, 9]

The pools are a layer above PyBOINC's masters and backends, which run their jobs like any others.
Beneath the public classes are five packages, each of which imports only those listed after it:

* ``dispatch`` turns calls into jobs, and completes their futures.  Start reading there.
* ``in_place`` runs calls on hosts that share the disk.
* ``remote`` prepares calls for other computers, and reviews what those return.
* ``cache`` decides which results of earlier runs are reused.
* ``local`` runs calls on this computer.

The other modules here define what those packages pass to each other: calls, outputs and pickles.
Stored results name some of them, so a move needs a line in ``pickles.py``.

The terms used throughout are defined in ``docs/glossary.md``, and under "Terms in the source" in
``docs/architecture.md``.
"""
