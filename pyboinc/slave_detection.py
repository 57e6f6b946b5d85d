"""Names the environment variables by which a process knows that it is a slave."""

IN_SLOT = "PYBOINC_SLOT"
"""The environment variable that holds a slave's slot directory; its child processes inherit it."""

USERS_PATH = "PYBOINC_SLOT_USERS_PATH"
"""The variable with the user's ``PATH``, which only jobs on the user's computer have."""
