"""Waits until pipes or sockets are ready, whatever the numbers of their file descriptors.

``select.select()`` fails for descriptors above 1,023, which a program with many open files can
have.  PyBOINC's processes use these functions instead, which are based on ``poll()``.
"""

from __future__ import annotations

import select

TYPE_CHECKING = False  # importing `typing` would slow down the start of each worker
if TYPE_CHECKING:
    from collections.abc import Iterable

    from _typeshed import FileDescriptorLike


def wait_readable[T: FileDescriptorLike](sources: Iterable[T], seconds: float | None) -> list[T]:
    """Return the *sources* that have data or are closed at the other end, in their order.

    Wait up to *seconds* for the first one, or without a limit if that is None.
    """
    return _wait(sources, select.POLLIN, seconds)


def is_writable(target: FileDescriptorLike) -> bool:
    """Whether a short write to *target* would not block."""
    return bool(_wait([target], select.POLLOUT, 0))


def _wait[T: FileDescriptorLike](
    sources: Iterable[T], events: int, seconds: float | None
) -> list[T]:
    by_descriptor = {_descriptor_of(source): source for source in sources}
    poller = select.poll()
    for descriptor in by_descriptor:
        poller.register(descriptor, events)
    ready = dict(poller.poll(None if seconds is None else max(0.0, seconds) * 1000))
    return [source for descriptor, source in by_descriptor.items() if descriptor in ready]


def _descriptor_of(source: FileDescriptorLike) -> int:
    return source if isinstance(source, int) else source.fileno()
