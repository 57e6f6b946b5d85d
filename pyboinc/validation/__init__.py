"""Decodes the outputs of jobs with the user's classes, and checks them by the user's rules."""
