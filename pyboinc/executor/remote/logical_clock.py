"""Orders events, to tell whether a call was submitted before or after a search for files."""

from itertools import count

next_moment = count(1).__next__
"""Returns a larger number each time that it is called."""
