"""The *private lab*: a lab with one member, which a run with ``--ssh`` or ``--slurm`` starts.

It lives in the job directory, and lasts as long as the run::

    python app_master.py --ssh ws1,ws2

In the user's program:

    backend.py            the backend, which is a lab's with a private lab behind it
    lab_process.py        starts that lab's process, and shows what it reports
    batch_reader.py       answers the commands that only read, without that process
    wording.py            rewords a lab's messages for a user who knows of none

In the lab's process:

    private_lab.py        runs the lab's server, and lends it the user's computers
    slurm_allocations.py  submits and follows the allocations of a run with ``--slurm``
    transfer_size.py      says how much the jobs will put on those computers
"""
