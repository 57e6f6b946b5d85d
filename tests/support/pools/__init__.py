"""Scripts with pools, and the parts of a pool's jobs."""
