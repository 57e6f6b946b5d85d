"""Decodes the outputs of jobs with the user's classes, and checks them by the user's rules.

Outputs come from untrusted hosts.  A server uses this package to decide whether an output is valid,
and whether two outputs agree::

    validator = OutputValidator.load(job_directory, ["app_types"], max_output=64_000_000)
    validator.refusal(data)         # None if the output is valid, otherwise the reason
    validator.same(data, other)     # whether the outputs of two hosts agree

The master and the commands use it to decode values and to show them.  The modules are:

    output_rules        applies the user's ``validate`` and ``compare`` (`OutputValidator`)
    user_classes        encodes and decodes values that contain the user's classes
    slave_modules       imports the modules that define those classes
    stand_in_classes    compares outputs on a server that must not import the user's code
    placeholders        decodes a value for display, without the user's code
    job_formats         shows and compares the input and output of each kind of job
    declared_files      checks the names of the files in an output
    call_outputs        reads the output of a job that holds several calls
    differences         says where two values differ
"""
