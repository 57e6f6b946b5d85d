"""What their backend does of its own accord."""
