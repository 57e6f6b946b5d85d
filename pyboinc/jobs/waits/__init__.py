"""Says why the jobs of a batch wait, in the same words on every route and in every view.

A server, or the backend of a BOINC project, collects :mod:`.facts`.  :mod:`.diagnosis` turns them
into reasons, which ``pyboinc status``, ``pyboinc doctor`` and the pages show.  :mod:`.announcer`
passes those that last on to the master's user.  For example::

    for reason in diagnose(WaitFacts(unfinished=3, hosts=[])):
        print(reason.text)  # 3 jobs wait: no host is attached
"""
