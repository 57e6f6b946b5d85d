"""BOINC's scheduler: gives a batch's jobs to real BOINC clients, and takes their results.

This package knows BOINC's protocol, but not HTTP, which is in :mod:`pyboinc.server.web`.  A *task*
is a client's word for an instance.  For example, one request of a client is handled like this:

    scheduler_request.py   parses it: "task 1_16_0 has finished, and I have two idle cores"
    scheduler_rpc.py       identifies the host, and records its report
    batch_dispatcher.py    asks one dispatcher for its GPUs, and another for its cores
    dispatcher.py          chooses the next instances for that host
    eligibility.py         rules out the jobs that this host must not get
    job_groups.py          adds further short jobs to a task
    scheduler_reply.py     writes the answer: "download these files, and run 1_17_0 and 1_18_0"

The client then downloads files that :mod:`.files.catalogue` offers, and later sends each output to
:mod:`.files.upload_handler`.
"""
