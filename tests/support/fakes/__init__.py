"""Stand-ins for a master's backend, its terminal and its program, in the test's process."""
