"""Packs a slave and its files into an archive without credentials, and signs it."""
