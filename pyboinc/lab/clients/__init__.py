"""Starts BOINC's real client on computers that have neither root, Python nor BOINC.

Such a computer is *lent*: its client runs under the user's own account, and only for as long as a
run with ``--ssh`` or the command ``pyboinc host`` lasts::

    lending = Lending(ProjectLogin(url, key), max_cores, debian_mirror, report)
    async with lending.of(["ws1", "ws2"], says_goodbye=lambda: True):
        await stopped.wait()

The modules are:

    lent_hosts.py        starts each client, and keeps it connected
    project_login.py     their project, and the goodbye
    server_proof.py      how a private lab proves that it is that project
    logins.py            the ssh commands, which try no password that was not typed
    host_shell.py        a shell on this computer or, through ssh, on another
    host.sh              what runs in that shell, and supervises the client
    tunnel_gate.py       lets only those clients through their tunnels to the server
    client_copy.py       packs a client with its libraries, for a computer that has none
    debian_packages.py   fetches those files, if this computer has none either
    shared_disk.py       lets a computer that shares the disk run the user's own Python
    lent_allocation.py   lends a Slurm allocation, for as long as it has time and work
    allocation.py        its cores, memory, GPUs and time limit
    seats.py             the directories that allocations use in turn
    slurm.py             Slurm's commands
"""
