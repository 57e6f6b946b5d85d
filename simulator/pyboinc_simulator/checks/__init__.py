"""The checks of ``pyboinc simulate``: experiments on a user's program, each for one kind of bug.

``session.py`` runs the checks of ``registry.py`` that ``options.py`` selects.  Each check is a
module that uses ``experiments.py`` to run the program, or ``job_experiments.py`` to run one job,
reduces what fails with ``shrink.py``, and reports it as ``findings.py`` describes.
"""
