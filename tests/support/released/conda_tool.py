"""Publishes the conda package of the program "lab_programs"."""

from __future__ import annotations

from pathlib import Path

from runs.local_channel import PLACEHOLDER, publish


def publish_tool(channel: Path) -> str:
    """Publish ``tool``, which needs its prefix and a dependency; return the channel's URL."""
    script = f"#!/bin/sh\necho $(wc -l) $(cat {PLACEHOLDER}/share/unit)\n"
    publish(channel, "tool-1.0", {"bin/tool": script}, depends=["units"])
    publish(channel, "units-2", {"share/unit": "lines"})
    return channel.as_uri()
