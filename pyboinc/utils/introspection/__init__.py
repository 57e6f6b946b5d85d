"""Inspects the running program: which code is the user's, and what its functions have captured.

PyBOINC needs these answers to decide what to send with a job, and what to check for changes.
``user_code.py`` classifies files, ``closures.py`` reads the variables that a function has captured,
``signatures.py`` its parameters, and ``lazy_imports.py`` its lazily imported globals.
``ipython.py`` examines a running IPython shell, ``value_parts.py`` takes a value apart, and
``sentinels.py`` recognises unique markers such as ``MISSING = object()``::

    is_users_file("/home/ann/fit/model.py")  # True
    is_users_file(numpy.__file__)            # False
"""
