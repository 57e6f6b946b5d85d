"""Runs jobs on the user's own computers: in a lab, over ssh, or through Slurm.

A *lab* is one BOINC project with many batches.  A group shares one with ``pyboinc lab``, and a run
with ``--ssh`` or ``--slurm`` starts one for itself::

    python app_master.py --lab
    python app_master.py --ssh ws1,ws2

The core does not import this package.  Each folder imports only those listed after it:

    private/  the lab of one run with ``--ssh`` or ``--slurm``, and its backend
    server/   the lab's server, which shares the hosts among its members' batches
    clients/  starts BOINC's client on computers that have neither root, Python nor BOINC
    backend/  the master's end of the connection to a lab
"""
