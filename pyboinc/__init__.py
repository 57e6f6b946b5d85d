"""PyBOINC runs a Python program on many inputs, on your own computer or on those of volunteers.

A *master* program submits jobs with ``pyboinc_call`` and runs them with ``pyboinc_master``::

    from pyboinc import pyboinc_call, pyboinc_master

    def make_calls():
        for number in range(100):
            pyboinc_call("app_slave.py", number)

    pyboinc_master(make_calls, print)

A *slave* program computes one job::

    from pyboinc import pyboinc_get_input, pyboinc_return_output

    pyboinc_return_output(pyboinc_get_input() ** 2)

``ProcessPoolExecutor``, ``Pool`` and ``Executor`` run the functions of a single script as jobs.
The command ``pyboinc config`` lists the settings, which ``pyboinc_master`` and the pools accept as
keywords.

Each exception can be imported by name, as in ``from pyboinc import EncodeError``::

    PyboincError                the base class
        JobsFailed              some jobs failed permanently
        FirstJobsFailed         the first jobs all failed in the same way
        ConfigurationError      a setting or flag is unknown or invalid
        EncodeError             a value cannot be serialized
        SlaveError              a slave misused the API
        BackendError            the project cannot be reached
        Interrupted             the user pressed Ctrl-C
        JobDirectoryError       the job directory cannot be used
            DirectoryBusy       another master is running in it
            DirectoryDamaged    one of its files is corrupt
        CheckpointMismatch      the stored state belongs to another program or version
            ReplayMismatch      a resumed program submitted a different job
        RejectedResult          an output is malformed or unsafe to load
        RejectedArchive         an archive's signature or a key file is invalid
        RejectedRequest         a request to a served project is invalid

To keep ``import pyboinc`` fast, each public name is imported on first use (``public_names.py``).
"""

from __future__ import annotations

from pyboinc.public_names import TYPE_CHECKING
from pyboinc.public_names import __dir__ as __dir__
from pyboinc.public_names import __version__ as __version__
from pyboinc.slave_detection import IN_SLOT as IN_SLOT

if TYPE_CHECKING:
    from pyboinc.codec.agreement import bitwise as bitwise
    from pyboinc.codec.agreement import close_to as close_to
    from pyboinc.errors import BackendError as BackendError
    from pyboinc.errors import CheckpointMismatch as CheckpointMismatch
    from pyboinc.errors import ConfigurationError as ConfigurationError
    from pyboinc.errors import DirectoryBusy as DirectoryBusy
    from pyboinc.errors import DirectoryDamaged as DirectoryDamaged
    from pyboinc.errors import EncodeError as EncodeError
    from pyboinc.errors import FirstJobsFailed as FirstJobsFailed
    from pyboinc.errors import Interrupted as Interrupted
    from pyboinc.errors import JobDirectoryError as JobDirectoryError
    from pyboinc.errors import JobsFailed as JobsFailed
    from pyboinc.errors import PyboincError as PyboincError
    from pyboinc.errors import RejectedArchive as RejectedArchive
    from pyboinc.errors import RejectedRequest as RejectedRequest
    from pyboinc.errors import RejectedResult as RejectedResult
    from pyboinc.errors import ReplayMismatch as ReplayMismatch
    from pyboinc.errors import SlaveError as SlaveError
    from pyboinc.jobs.backend_api import Failure as Failure
    from pyboinc.jobs.backend_api import Job as Job
    from pyboinc.master.functions import pyboinc_call as pyboinc_call
    from pyboinc.master.functions import pyboinc_master as pyboinc_master
    from pyboinc.pools.executor import Executor as Executor
    from pyboinc.pools.executor import ProcessPoolExecutor as ProcessPoolExecutor
    from pyboinc.pools.pool import Pool as Pool
    from pyboinc.slave import pyboinc_cores as pyboinc_cores
    from pyboinc.slave import pyboinc_fraction_done as pyboinc_fraction_done
    from pyboinc.slave import pyboinc_get_input as pyboinc_get_input
    from pyboinc.slave import pyboinc_load_checkpoint as pyboinc_load_checkpoint
    from pyboinc.slave import pyboinc_return_output as pyboinc_return_output
    from pyboinc.slave import pyboinc_save_checkpoint as pyboinc_save_checkpoint
    from pyboinc.slave import pyboinc_send_trickle_up as pyboinc_send_trickle_up
    from pyboinc.stored_results import load_results as load_results
else:  # a type checker that saw __getattr__ would accept any misspelt name
    from pyboinc.public_names import __getattr__ as __getattr__
