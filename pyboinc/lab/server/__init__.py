"""``pyboinc lab``: a server that shares office computers among the members of a research lab.

The server runs on a computer that stays on and keeps its state in a directory, DIR.  Office
computers run BOINC clients.  Masters submit batches of jobs over HTTP.  For example::

    pyboinc lab serve /srv/lab                    # the administrator starts the lab
    pyboinc lab invite /srv/lab ann               # prints a `pyboinc join` command for Ann
    python app_master.py --lab                    # Ann submits jobs, once she has joined

The lab's pages and messages call a batch a *program*, and a host a *computer*.  The modules are:

    lab_server.py         the process and its web server
    absent_batches.py     the unfinished batches of a private lab's other scripts
    lab_project.py        the lab's one BOINC project, and the thread that owns its state
    group_commit.py       lets the requests that wait for that thread share their commits
    project_routes.py     the URLs of that project, and of each batch
    scheduler.py          takes reports and sends jobs, for all batches
    fair_share.py         chooses the program that gets the next job
    batch_manager.py      opens, polls and closes the batches
    lab_batch.py          the lab's copy of one master's batch
    hosted_batch.py       runs a batch's jobs in the lab's own project
    output_comparison.py  compares outputs without running the author's code
    real_project.py       a real BOINC project as an alternative to the lab's own
    lab_urls.py           the lab's present and earlier addresses
    disk_space.py         pauses the batches while the disk is full
    standby.py            answers BOINC clients while the lab is down
    hosts/                attaches computers, and lists them
    members/              the members' keys, and the HTTP interface for their masters
    packages/             Python, wheels and conda packages for the computers
    monitoring/           the lab's status, as text and as a page
    admin/                the administrator's commands

The lab's directory contains:

    DIR/lab.json                    the office password and the administrator's key
    DIR/people.json                 the invited people and the hashes of their keys
    DIR/people/NAME/TOKEN/          a job directory for each batch: its calls, jobs and outcomes
    DIR/project.sqlite              the project's name, its computers and their load
    DIR/apps/                       the app versions that computers run, from ``pyboinc build``
    DIR/keys/                       the keys that sign project URLs, app versions and users' code
    DIR/reserve                     deleted to make room when the disk is full
    DIR/log                         the log
"""
