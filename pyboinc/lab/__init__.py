"""``pyboinc lab``: office computers that do the jobs of everybody in a lab.

One process on a computer that stays on, in a folder of its own:

    server.py             the process: its folder, its web server and its routes
    account_manager.py    tells BOINC clients for which programs to work
    fair_share.py         divides the computers equally among the people who have work
    door.py               the HTTP interface for masters: calls in, outcomes out
    lab_batch.py          the lab's copy of one master's batch
    batch_manager.py      opens, polls and closes the batches
    project_process.py    a BOINC project for each open batch, in a process of its own
    output_comparison.py  compares outputs without running the author's code
    real_project.py       a real BOINC project in the place of these projects
    reverse_proxy.py      forwards the requests of BOINC clients to the projects
    standby.py            answers BOINC clients while a killed lab is down
    overview.py           the page with people, programs and computers
    access_keys.py        the office's word, invitations, and the administrator's key

    DIR/lab.json                    the word, the administrator's key, and settings
    DIR/people.json                 who is invited
    DIR/people/NAME/TOKEN/          a job directory for each batch: calls, and outcomes not fetched
    DIR/apps/                       what computers run, from ``pyboinc build``
    DIR/keys/                       sign what clients are told, and the slaves of everybody
"""
