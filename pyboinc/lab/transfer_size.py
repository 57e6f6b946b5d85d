"""Says how much a private lab's jobs are about to put into the homes of its computers."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from pyboinc.lab.packages.software import BatchCatalogue
from pyboinc.utils.messages.formatting import format_size, shorten_list

_MIN_BYTES = 50_000_000


class HostCache(NamedTuple):
    """The names of the *files* that the computer *name* has downloaded."""

    name: str
    platform: str
    files: Collection[str]


def describe_transfer(catalogue: BatchCatalogue, digest: str, hosts: Collection[HostCache]) -> str:
    """Return a note about the software of the archive *digest*, unless the *hosts* have most."""
    lacking = {
        host.name: {
            name: size
            for name, size in catalogue.software_sizes(digest, host.platform).items()
            if name not in host.files
        }
        for host in hosts
    }
    names = [name for name in lacking if sum(lacking[name].values()) >= _MIN_BYTES]
    if not names:
        return ""
    sizes = max((lacking[name] for name in names), key=lambda each: sum(each.values()))
    total = sum(sizes.values())
    each = "each of " if len(names) > 1 else ""
    text = (
        f"putting about {format_size(total)} of Python and packages into ~/.cache/pyboinc on "
        f"{each}{shorten_list(names)}"
    )
    needed = {name for host in hosts for name in catalogue.package_sizes(digest, host.platform)}
    unused = sum(sizes[name] for name in sizes if name.endswith(".zip") and name not in needed)
    if unused >= _MIN_BYTES:
        text += (
            f"; --minimal-packages leaves out {format_size(unused)} that your code does not import"
        )
    return text
