"""``pyboinc lab``: a server that shares office computers among the members of a research lab.

The server runs on a computer that stays on and keeps its state in a directory, DIR.  Office
computers run BOINC clients.  Masters submit batches of jobs over HTTP.

    lab_server.py         the main process: its web server, and its proxy to the projects
    account_manager.py    the protocol that tells BOINC clients which projects to work for
    assignment.py         which projects to list for a computer, and in which role
    fair_share.py         divides the computers equally among the people who have work
    door.py               the HTTP interface for masters: calls in, outcomes out
    master_session.py     carries out the requests of one batch's master
    lab_batch.py          the lab's copy of one master's batch
    batch_manager.py      opens, polls and closes the batches
    project_process.py    starts a BOINC project for each open batch, in a process of its own
    project_server.py     what runs in those processes
    output_comparison.py  compares outputs without running the author's code
    real_project.py       a real BOINC project as an alternative to those projects
    standby.py            answers BOINC clients while a killed lab is down
    overview.py           the page with people, programs and computers
    withdrawal.py         revokes a person's keys and cancels their jobs
    access_keys.py        the office password, invitation keys, and the administrator's key

    DIR/lab.json                    the office password and the administrator's key
    DIR/people.json                 the invited people and the hashes of their keys
    DIR/people/NAME/TOKEN/          a job directory for each batch: its calls and outcomes
    DIR/apps/                       the app versions that computers run, from ``pyboinc build``
    DIR/keys/                       the keys that sign project URLs and users' code
"""
