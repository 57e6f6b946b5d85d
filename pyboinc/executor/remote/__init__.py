"""Runs a pool's calls on other computers, with the same outcome as on this one.

Hosts only report what a call does; all decisions are made on this computer.  For example,
``pool.map(plot, range(100))`` takes these steps (``docs/glossary.md`` defines the terms):

1. ``program`` captures ``plot`` with its modules and variables, and encodes each call.
2. ``trials`` runs a few calls here, to see what they read and whether a host would compute the
   same.  If that takes long, hosts start meanwhile.  ``patterns`` generalizes from those calls:
   ``in/0.csv`` and ``in/99.csv`` give ``in/[0-9]*.csv``.
3. ``archive_builder`` and ``packing`` make the archive that all jobs share, and each job's input.
4. A host runs the calls (``slave/calls``), and returns their results, files and reports.
5. ``call_review`` accepts each call, or has it sent again with what it has missed.  If it may
   have gone wrong for any other reason, ``host_only_failures`` compares it with a run here.
6. ``results`` puts the returned files in place, and shows what the call has printed.

Steps 2 and 5 each produce an ``Observation``.  ``Needs`` accumulates these, and step 3 reads it.
A trial also proposes ``Requirements`` of its own, such as the files that its first call has read,
and keeps those with which the sandbox gives the local result.

To add a new kind of need, use the field ``programs`` as a model:

1. Add a field to ``Observation`` and to ``merge``.  Fill it in a trial and in ``call_review``.
2. Add it to ``Requirements``, ``archive_builder._with_needs`` and ``FunctionArchive.meets_needs``.
3. Keep it for a later pool in ``TrialFindings.pass_on``, and for a later run in ``reload``.
4. If it cannot be sent, a host that lacks it must decline the job: see ``slave/needed_programs``.

Two tables know whether hosts are private: ``shipping/analysis/send_policy.py`` says what may leave
this computer, and ``results/placement_policy.py`` what may be put in place on it.
"""
