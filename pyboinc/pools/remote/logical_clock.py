"""A logical clock, which tells whether a call was submitted before or after a file search."""

from itertools import count

next_moment = count(1).__next__
"""Returns a larger number each time that it is called."""
