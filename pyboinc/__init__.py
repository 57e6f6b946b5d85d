"""PyBOINC: from a Python function and a thousand inputs to volunteers' computers.

This module only exports the public API.  Each name is imported lazily, on first use.
"""

from __future__ import annotations

from pyboinc.in_slave import IN_SLOT as IN_SLOT
from pyboinc.public_names import TYPE_CHECKING
from pyboinc.public_names import __dir__ as __dir__
from pyboinc.public_names import __getattr__ as __getattr__
from pyboinc.public_names import __version__ as __version__

if TYPE_CHECKING:
    from pyboinc.backends import Failure as Failure
    from pyboinc.backends import Job as Job
    from pyboinc.codec.agreement import bitwise as bitwise
    from pyboinc.codec.agreement import close_to as close_to
    from pyboinc.errors import JobsFailed as JobsFailed
    from pyboinc.errors import PyboincError as PyboincError
    from pyboinc.executor.executor import Executor as Executor
    from pyboinc.executor.executor import ProcessPoolExecutor as ProcessPoolExecutor
    from pyboinc.executor.pool import Pool as Pool
    from pyboinc.master.functions import pyboinc_call as pyboinc_call
    from pyboinc.master.functions import pyboinc_master as pyboinc_master
    from pyboinc.slave import pyboinc_fraction_done as pyboinc_fraction_done
    from pyboinc.slave import pyboinc_get_input as pyboinc_get_input
    from pyboinc.slave import pyboinc_load_checkpoint as pyboinc_load_checkpoint
    from pyboinc.slave import pyboinc_return_output as pyboinc_return_output
    from pyboinc.slave import pyboinc_save_checkpoint as pyboinc_save_checkpoint
    from pyboinc.slave import pyboinc_send_trickle_up as pyboinc_send_trickle_up
