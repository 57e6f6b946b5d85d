"""Runs a pool's calls on other computers, with the same outcome as on this one.

No call runs here.  Hosts report what a call does, and all decisions are made on this computer.  For
example, ``pool.map(plot, range(100))`` takes these steps (``docs/glossary.md`` defines the terms):

1. ``program`` captures ``plot`` with its modules and variables, and encodes each call.
2. ``archive_builder`` and ``packing`` make the archive that all jobs share, and each job's input.
3. A host runs the calls (``slave/calls``), and returns their results, files and reports.
4. ``call_review`` accepts each call, has it sent again with what it has missed, or fails it.
5. ``results`` puts the returned files in place, and shows what the call has printed.

Step 4 produces an ``Observation``.  ``Needs`` accumulates these, and step 2 reads it.

To add a new kind of need, use the field ``programs`` as a model:

1. Add a field to ``Observation`` and to ``merge``, and fill it in ``call_review``.
2. Add it to ``Requirements``, ``ArchiveBuilder._with_needs`` and ``FunctionArchive.meets_needs``.
3. Keep it for a later run in ``ArchiveBuilder.reload``.
4. If it cannot be sent, a host that lacks it must decline the job: see ``slave/needed_programs``.

Two tables know whether hosts are private: ``shipping/analysis/send_policy.py`` says what may leave
this computer, and ``results/placement_policy.py`` what may be put in place on it.
"""
