"""Records what a release stores, and opens those recordings for the tests in ``compat``."""
