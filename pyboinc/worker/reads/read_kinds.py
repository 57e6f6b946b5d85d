"""Defines the kinds of things that a slave or a pool's call can depend on.

PyBOINC records each dependency with its kind, and checks it in the next run to detect stale
results.  Every local job imports this module.  To keep their start fast, it imports only modules
that they load anyway.
"""

from __future__ import annotations

from enum import StrEnum


class ReadKind(StrEnum):
    """What the code learned by reading something.  The values are stored in job directories."""

    ENVIRONMENT = "variables"
    CODE = "code"  # the content of a Python file
    CONTENT = "files"
    METADATA = "dates"  # a file's size or modification time
    LINK_TARGET = "links"
    LISTING = "folders"
    MATCHES = "patterns"  # the files that a glob pattern matches

    # Only slaves record this.  A pool's calls record an existence test as MATCHES.
    EXISTENCE = "existence"

    # Only the calls of a pool record these.
    PATH = "paths"  # LISTING if the path is a directory, otherwise CONTENT
    WRITTEN = "written"  # a file as the call has left it
    OPENED = "opened"  # a file that C code or a subprocess has opened
    UNOPENED = "unopened"  # a file that an argument names, but that was never opened
    COMMAND_DIRECTORY = "command directories"  # the LISTING of a subprocess's working directory
    INHERITED_VARIABLE = "inherited variables"  # one that was only listed, copied or passed on
    UNKNOWN = "unknown"  # something that could not be observed, and never counts as unchanged
    # The first SIZE bytes of a file that may grow.  The dependency is stored as "SIZE PATH".
    BEGINNING = "beginnings"
    PACKAGE_FILES = "package files"  # the hash of an installed package
    PROGRAM = "programs"  # an executable: its path, or a command to search for
    ARGUMENTS = "arguments"
    WORKING_DIRECTORY = "working directory"

    # Only the stored results of earlier releases have these.
    SIZES = "entry sizes"
    DATES = "entry dates"
    PRESENT = "present"
    EARLIER_READS = "earlier reads"
