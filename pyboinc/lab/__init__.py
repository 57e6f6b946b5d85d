"""``pyboinc lab``: a server that shares office computers among the members of a research lab.

The server runs on a computer that stays on and keeps its state in a directory, DIR.  Office
computers run BOINC clients.  Masters submit batches of jobs over HTTP.  For example::

    pyboinc lab serve /srv/lab                    # the administrator starts the lab
    pyboinc lab invite /srv/lab ann               # prints a `pyboinc join` command for Ann
    python app_master.py --lab                    # Ann submits jobs, once she has joined

The lab's pages and messages call a batch a *program*, and a host a *computer*.  The modules are:

    lab_server.py         the process and its web server
    private_lab.py        the lab that a run with ``--ssh`` starts for itself
    slurm_allocations.py  submits and follows the allocations of a run with ``--slurm``
    account_manager.py    the protocol that attaches BOINC clients to projects
    manager_routes.py     serves that protocol, and the computers' preferences
    office_login.py       checks the office password in its requests
    attachments.py        decides which projects a computer attaches to, and leaves
    lab_project.py        the lab's one BOINC project, and the thread that owns its state
    project_routes.py     the URLs of that project, and of each batch
    scheduler.py          takes reports and sends jobs, for all batches
    fair_share.py         chooses the program that gets the next job
    computers.py          the list of computers
    software.py           what computers download in order to run jobs
    program_packages.py   answers a master's request for Python and packages
    wheel_selection.py    chooses each platform's wheels
    environment_wheels.py adds those that a program does not import, and bundles small ones
    conda_programs.py     chooses each platform's conda packages
    master_api.py         the HTTP interface for masters: calls in, outcomes out
    master_requests.py    the fields of the masters' requests, with types and limits
    master_schema.py      reads and validates such a request
    master_session.py     carries out the requests of one batch's master
    batch_manager.py      opens, polls and closes the batches
    lab_batch.py          the lab's copy of one master's batch
    hosted_batch.py       runs a batch's jobs in the lab's own project
    output_comparison.py  compares outputs without running the author's code
    real_project.py       a real BOINC project as an alternative to the lab's own
    lab_urls.py           the lab's present and earlier addresses
    disk_space.py         pauses the batches while the disk is full
    standby.py            answers BOINC clients while the lab is down
    monitor.py            records the load, and logs programs' ends and very long jobs
    load_history.py       the last day's load, and each person's processor time
    status.py             a snapshot of people, programs and computers
    status_text.py        the snapshot as text
    dashboard.py          the snapshot as HTML
    overview.py           the dashboard's routes and forms
    administration.py     cancels and deletes programs, removes computers and old files
    commands.py           runs the administrator's commands on a running or a stopped lab
    backup.py             copies a running lab
    systemd_unit.py       the unit that keeps a lab running
    withdrawal.py         revokes a person's keys and cancels their jobs
    access_keys.py        the office password, invitation keys, and the administrator's key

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
