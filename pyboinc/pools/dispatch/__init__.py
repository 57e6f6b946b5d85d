"""Takes a pool's calls from the program, turns them into jobs, and completes their futures.

The pools of one job directory share a ``Session``, whose background thread runs a ``PoolMaster``.
For example, a call of ``pool.submit(square, 3)`` goes this way:

1. The program's thread puts it into the ``CallInbox``, and returns its future.
2. The master moves it to the ``CallQueue`` of ``square``, and asks the cache for its result.
3. If there is none, the call is grouped with others into a job, which goes to the backend.
4. ``PendingJobs`` gets the job's outcome, puts its files in place, and sets the future's result.
"""
