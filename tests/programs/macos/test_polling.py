"""Tests waiting for file descriptors, including those that are too high for ``select()``."""

from __future__ import annotations

import fcntl
import os
import resource

from pyboinc.system.polling import is_writable, wait_readable


def test_descriptor_above_the_limit_of_select_can_be_waited_for() -> None:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(limits[0], 2048), limits[1]))
    reader, writer = os.pipe()
    # select() accepts only descriptors below 1024.
    high = fcntl.fcntl(reader, fcntl.F_DUPFD, 1500)
    try:
        assert wait_readable([high], 0) == []
        assert is_writable(writer)
        os.write(writer, b"x")
        assert wait_readable([high], None) == [high]
    finally:
        for descriptor in (reader, writer, high):
            os.close(descriptor)
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def test_pipe_that_is_closed_at_the_other_end_is_readable() -> None:
    reader, writer = os.pipe()
    os.close(writer)
    with open(reader, "rb") as pipe:
        assert wait_readable([pipe], None) == [pipe]
