"""Starts the tests' processes as forks, which is cheaper than starting Python."""
