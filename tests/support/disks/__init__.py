"""Trees of files, the ways to touch a file, and the clock that dates it."""
