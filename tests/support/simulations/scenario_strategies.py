"""A Hypothesis strategy for the events of the simulator's scenarios."""

from __future__ import annotations

from typing import Any

from hypothesis import strategies as st
from pyboinc_simulator.campaign.scenario import Event, Kind
from pyboinc_simulator.probes.probe import MASTER_TRAITS, Trait

NAMES_IN_EVENTS: dict[Kind, list[str]] = {
    Kind.FAULT: ["crash", "lost_upload", "restart"],
    Kind.RESUMED_BEFORE: ["checkpoint", "write"],
    Kind.RESUMED_AFTER: ["checkpoint", "write"],
    Kind.HOST: list(Trait),
    Kind.SHARED_WORKER: ["7, 2", "0 to 9", "9 to 0"],
    Kind.MASTER_HAS: list(MASTER_TRAITS),
}


PATHS = ["output", "output.fit[2]", "output['a, b']", "output[(1, 2)]"]


@st.composite
def events(draw: st.DrawFn) -> Event:
    kind = draw(st.sampled_from(Kind))
    fields = {
        "job": st.integers(0, 99),
        "number": st.integers(1, 99),
        "name": st.sampled_from(NAMES_IN_EVENTS.get(kind, PATHS)),
    }
    used: dict[str, Any] = {key: draw(fields[key]) for key in fields if f"{{{key}}}" in kind.value}
    return Event(kind, **used)
