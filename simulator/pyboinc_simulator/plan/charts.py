"""Draws SVG charts: lines, stacked areas, steps, bars, scatter plots and host timelines.

Every ``draw_`` function returns a self-contained ``<svg>`` element as a string.  Names and values
go into ``<title>`` elements, which browsers show as tooltips.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from html import escape

from pyboinc_simulator.plan.figures import HOST_ON, HostActivity
from pyboinc_simulator.volunteers.availability import DAY

# Okabe and Ito's colour-blind-safe palette.
BLUE, ORANGE, GREEN, RED = "#0072b2", "#e69f00", "#009e73", "#d55e00"
PURPLE, SKY, GREY, LIGHT_GREY = "#cc79a7", "#56b4e9", "#8a8f98", "#e3e6ea"
COLOURS = (BLUE, ORANGE, GREEN, RED, PURPLE, SKY, GREY)

WIDTH, HEIGHT = 760, 280
_LEFT, _RIGHT, _TOP, _BOTTOM = 88, 16, 26, 44  # margins around the plot area

Point = tuple[float, float]


@dataclass(frozen=True)
class Series:
    """A named sequence of points, sorted by x."""

    name: str
    points: Sequence[Point]
    colour: str = BLUE


def choose_ticks(low: float, high: float, wanted_count: int = 6) -> list[float]:
    """Return about *wanted_count* evenly spaced round numbers between *low* and *high*."""
    if high <= low:
        return [low]
    rough = (high - low) / wanted_count
    power = 10.0 ** math.floor(math.log10(rough))
    step = next(m * power for m in (1, 2, 5, 10) if m * power >= rough * 0.999)
    first = math.ceil(low / step - 1e-9)
    last = math.floor(high / step + 1e-9)
    return [i * step for i in range(first, last + 1)]


def format_number(value: float) -> str:
    """Format *value* compactly, as in 1,200, 0.35, 12.5 or 3.2M."""
    if abs(value) >= 1e6:
        return f"{value / 1e6:.3g}M"
    if abs(value) >= 1000 or value == int(value):
        return f"{value:,.0f}"
    return f"{value:.3g}"


def _label_ticks(values: Sequence[float]) -> list[tuple[float, str]]:
    """Pair each tick with a label that has just enough digits to distinguish it."""
    step = values[1] - values[0] if len(values) > 1 else 1.0
    digits = max(0, -math.floor(math.log10(step) + 1e-9))
    if max(map(abs, values), default=0) >= 1e6 or (len(values) == 1 and values[0] % 1):
        return [(value, format_number(value)) for value in values]
    return [(value, f"{value:,.{digits}f}") for value in values]


class _Axes:
    """The axes of a chart.  ``x()`` and ``y()`` convert data values to SVG coordinates."""

    def __init__(
        self,
        x_range: tuple[float, float],
        y_range: tuple[float, float],
        labels: tuple[str, str],
        height: int = HEIGHT,
    ) -> None:
        (x_min, x_max), (y_min, y_max) = x_range, y_range
        self.x_min, self.x_max = x_min, x_max if x_max > x_min else x_min + 1
        self.y_min, self.y_max = y_min, y_max if y_max > y_min else y_min + 1
        self.labels, self.height = labels, height

    def x(self, value: float) -> float:
        share = (value - self.x_min) / (self.x_max - self.x_min)
        return round(_LEFT + share * (WIDTH - _LEFT - _RIGHT), 1)

    def y(self, value: float) -> float:
        share = (value - self.y_min) / (self.y_max - self.y_min)
        return round(self.height - _BOTTOM - share * (self.height - _TOP - _BOTTOM), 1)

    def svg_points(self, points: Iterable[Point]) -> str:
        return " ".join(f"{self.x(x)},{self.y(y)}" for x, y in points)

    def draw(self) -> str:
        bottom, right = self.height - _BOTTOM, WIDTH - _RIGHT
        parts, (x_label, y_label) = [], self.labels
        y_ticks = choose_ticks(self.y_min, self.y_max, 5) if y_label else []
        for value, label in _label_ticks(y_ticks):
            y = self.y(value)
            line = f'<line x1="{_LEFT}" y1="{y}" x2="{right}" y2="{y}" stroke="{LIGHT_GREY}"/>'
            parts.append(line)
            parts.append(_text(_LEFT - 7, y + 4, label, "end"))
        for value, label in _label_ticks(choose_ticks(self.x_min, self.x_max, 8)):
            parts.append(_text(self.x(value), bottom + 17, label, "middle"))
        parts.append(f'<line x1="{_LEFT}" y1="{bottom}" x2="{right}" y2="{bottom}" stroke="#555"/>')
        parts.append(_text((_LEFT + right) / 2, self.height - 8, x_label, "middle", "label"))
        middle = (_TOP + bottom) / 2
        parts.append(
            f'<text class="label" text-anchor="middle" transform="translate(16 {middle}) '
            f'rotate(-90)">{escape(y_label)}</text>'
        )
        return "".join(parts)

    def svg(self, *parts: str, title: str) -> str:
        return _svg(self.height, title, self.draw(), *parts)


def _svg(height: int, title: str, *parts: str) -> str:
    return (
        f'<svg viewBox="0 0 {WIDTH} {height}" role="img" aria-label="{escape(title)}">'
        f"{''.join(parts)}</svg>"
    )


def _text(x: float, y: float, text: str, anchor: str = "start", kind: str = "tick") -> str:
    return f'<text class="{kind}" x="{x}" y="{y}" text-anchor="{anchor}">{escape(text)}</text>'


def _legend(names: Sequence[tuple[str, str]]) -> str:
    """Draw a legend of ``(name, colour)`` pairs at the top left, unless there is only one."""
    parts, x = [], float(_LEFT + 8)
    for name, colour in names if len(names) > 1 else ():
        parts.append(f'<rect x="{x}" y="{_TOP - 18}" width="10" height="10" fill="{colour}"/>')
        parts.append(_text(x + 14, _TOP - 9, name))
        x += 14 + 7 * len(name) + 16
    return "".join(parts)


def _x_range(all_points: Iterable[Point]) -> tuple[float, float]:
    values = [x for x, _ in all_points]
    return (min(values), max(values)) if values else (0.0, 1.0)


def _axis_end(values: Iterable[float]) -> float:
    return max([*values, 0.0]) * 1.06 or 1.0


def draw_lines(series: Sequence[Series], labels: tuple[str, str], title: str) -> str:
    """Draw each series as a line, with the y axis starting at 0."""
    points = [point for line in series for point in line.points]
    axes = _Axes(_x_range(points), (0.0, _axis_end(y for _, y in points)), labels)
    polylines = (
        f'<polyline points="{axes.svg_points(line.points)}" fill="none" stroke="{line.colour}" '
        f'stroke-width="1.8"><title>{escape(line.name)}</title></polyline>'
        for line in series
    )
    return axes.svg(*polylines, title=title)


def draw_stacked_areas(series: Sequence[Series], labels: tuple[str, str], title: str) -> str:
    """Draw the series as stacked areas.  All series must have the same x values."""
    xs = [x for x, _ in series[0].points]
    bottoms = [0.0] * len(xs)
    layers = []
    for layer in series:
        tops = [bottom + y for bottom, (_, y) in zip(bottoms, layer.points, strict=True)]
        layers.append((layer, bottoms, tops))
        bottoms = tops
    axes = _Axes((min(xs), max(xs)), (0.0, max([*bottoms, 1.0])), labels)
    areas = []
    for layer, bottoms, tops in layers:
        outline = [*zip(xs, tops, strict=True), *reversed([*zip(xs, bottoms, strict=True)])]
        areas.append(
            f'<polygon points="{axes.svg_points(outline)}" fill="{layer.colour}" '
            'fill-opacity="0.85">'
            f"<title>{escape(layer.name)}</title></polygon>"
        )
    return axes.svg(*areas, _legend([(layer.name, layer.colour) for layer in series]), title=title)


def draw_steps(
    values: Sequence[float],
    marks: Sequence[tuple[str, float]],
    labels: tuple[str, str],
    title: str,
) -> str:
    """Draw the cumulative distribution of *values*, with a vertical line at each of *marks*."""
    ordered = sorted(value for value in values if math.isfinite(value))
    names_at: dict[float, list[str]] = {}
    for name, value in marks:
        if math.isfinite(value):
            names_at.setdefault(value, []).append(name)
    high = max([*ordered, *names_at], default=1.0)
    low = min(ordered, default=0.0)
    margin = (high - low) * 0.08 or max(high * 0.05, 0.01)
    axes = _Axes((max(0.0, low - margin), high + margin), (0.0, 1.0), labels)
    points = [(axes.x_min, 0.0)]
    for i, value in enumerate(ordered):
        points += [(value, i / len(values)), (value, (i + 1) / len(values))]
    points.append((axes.x_max, len(ordered) / len(values)))
    line = axes.svg_points(points)
    parts = [f'<polyline points="{line}" fill="none" stroke="{BLUE}" stroke-width="2"/>']
    parts += [
        _dot(axes, (v, (i + 1) / len(values)), BLUE, format_number(v))
        for i, v in enumerate(ordered)
    ]
    for i, (value, names) in enumerate(names_at.items()):
        x, top = axes.x(value), axes.y(1.0)
        parts.append(
            f'<line x1="{x}" y1="{top}" x2="{x}" y2="{axes.y(0)}" stroke="{RED}" '
            f'stroke-dasharray="4 3"/>'
        )
        parts.append(
            _text(x - 4, top + 24 + 16 * i, f"{', '.join(names)}: {format_number(value)}", "end")
        )
    return axes.svg(*parts, title=title)


def _dot(axes: _Axes, point: Point, colour: str, title: str, radius: float = 3) -> str:
    x, y = point
    return (
        f'<circle cx="{axes.x(x)}" cy="{axes.y(y)}" r="{radius}" fill="{colour}">'
        f"<title>{escape(title)}</title></circle>"
    )


def draw_bars(values: Sequence[tuple[str, float]], title: str, unit: str = "") -> str:
    """Draw a labelled horizontal bar for each ``(name, value)`` pair."""
    left, row_height = 200, 26
    height = row_height * max(len(values), 1) + 12
    max_value = max([value for _, value in values], default=0.0) or 1.0
    parts = []
    for i, (name, value) in enumerate(values):
        y, width = 6 + i * row_height, round((WIDTH - left - 150) * value / max_value, 1)
        parts.append(_text(left - 8, y + 15, name, "end", "label"))
        parts.append(
            f'<rect x="{left}" y="{y}" width="{max(width, 1)}" height="{row_height - 7}" '
            f'fill="{COLOURS[i % len(COLOURS)]}" fill-opacity="0.85"/>'
        )
        parts.append(_text(left + width + 8, y + 15, f"{format_number(value)}{unit}", kind="label"))
    return _svg(height, title, *parts)


def draw_points(
    named_points: Sequence[tuple[str, Point]], labels: tuple[str, str], title: str
) -> str:
    """Draw a scatter plot with a numbered dot for each ``(name, (x, y))`` pair."""
    finite_points = [
        (i, name, point)
        for i, (name, point) in enumerate(named_points, 1)
        if all(map(math.isfinite, point))
    ]
    low, high = _x_range(point for *_, point in finite_points)
    margin = (high - low) * 0.12 or max(high * 0.1, 0.1)
    top = _axis_end(y for *_, (_, y) in finite_points)
    axes = _Axes((max(0.0, low - margin), high + margin), (0.0, top), labels, HEIGHT + 60)
    parts = []
    for i, name, point in finite_points:
        parts.append(_dot(axes, point, COLOURS[(i - 1) % len(COLOURS)], name, 5))
        parts.append(_text(axes.x(point[0]) + 8, axes.y(point[1]) - 5, str(i)))
    return axes.svg(*parts, title=title)


def draw_timeline(
    rows: Mapping[str, Sequence[HostActivity]], colours: Mapping[str, str], end: float, title: str
) -> str:
    """Draw a row per host up to *end* seconds, showing its uptime with its jobs on top."""
    row_height = 18
    height = row_height * max(len(rows), 1) + _TOP + _BOTTOM
    axes = _Axes((0.0, end / DAY), (0.0, 1.0), ("days", ""), height)
    parts = []
    for i, (name, activities) in enumerate(rows.items()):
        y = _TOP + i * row_height
        parts.append(_text(_LEFT - 7, y + 12, name, "end"))
        for activity in activities:
            x = axes.x(activity.start / DAY)
            width = max(round(axes.x(min(activity.end, end) / DAY) - x, 1), 0.4)
            top, bar_height = (
                (y + 1, row_height - 3) if activity.kind == HOST_ON else (y + 4, row_height - 9)
            )
            parts.append(
                f'<rect x="{x}" y="{top}" width="{width}" height="{bar_height}" '
                f'fill="{colours[activity.kind]}"><title>{escape(activity.description)}</title></rect>'
            )
    return axes.svg(*parts, title=title)
