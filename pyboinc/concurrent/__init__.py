"""A replacement for the package ``concurrent``, whose process pool is PyBOINC's.

Change only the import::

    from pyboinc import concurrent

    with concurrent.futures.ProcessPoolExecutor() as pool:
        energies = list(pool.map(simulate, temperatures))
"""

# Hosts import the user's script, so this package is sent to them.

from pyboinc.concurrent import futures as futures
