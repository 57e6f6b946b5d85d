"""Estimates how long a batch of jobs will take by simulating it with many seeds."""
