"""Emulates one volunteer's computer: runs jobs as real processes, with resource limits."""
