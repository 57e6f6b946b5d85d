"""Implements `pyboinc setup`, which an administrator runs once to prepare a BOINC project."""
