"""An empty program, whose source a master analyzes in place of a test's (see ``scripted.py``)."""
