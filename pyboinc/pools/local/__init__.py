"""Runs a pool's calls on this computer.

The program keeps running while its calls wait.  So at a function's first call, the pool forks an
idle *program copy*, or builds one in a new interpreter where forking is unsafe.  For example::

    RATE = 1
    future = pool.submit(model, 3)  # the copy is made here
    RATE = 2                        # the call still sees 1

The copy passes each job to a long-lived worker process, in which a ``LocalRunner`` executes the
calls.  ``private_files`` keeps the files of calls apart, and ``spawning`` restores the program in a
new interpreter.
"""
