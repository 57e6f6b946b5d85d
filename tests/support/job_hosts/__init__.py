"""Computers that run jobs: emulated workers, fake and real BOINC clients, other systems."""
