"""The program whose functions :func:`scripted.run` is given, as far as its text is looked at."""
