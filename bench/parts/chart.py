"""Draws the chart of README.md and docs/performance.md, from the times on three machines."""

from __future__ import annotations

import math
from collections.abc import Mapping
from html import escape

from measure import OURS, Side, duration

WIDTH, MARGIN, LINE = 720, 16, 26
BARS_LEFT, LONGEST_BAR = 200, 440


def bars(title: str, values: Mapping[Side, float]) -> str:
    """An SVG image with a bar of milliseconds for each row, in a group for each column."""
    values = {side: value for side, value in values.items() if not math.isnan(value)}
    scale = LONGEST_BAR / max(values.values(), default=1)
    y = MARGIN + 14
    parts = [text(MARGIN, y, title, 'font-size="16" font-weight="bold"')]
    for group in dict.fromkeys(column for _, column in values):
        y += LINE + 8
        parts.append(text(MARGIN, y, group.replace("`", ""), 'font-weight="bold"'))
        members = [(value, row) for (row, column), value in values.items() if column == group]
        for value, row in sorted(members):
            y += LINE
            length = max(1, round(value * scale))
            color = "#0969da" if row.startswith(OURS) else "#afb8c1"
            parts += [
                text(BARS_LEFT - 10, y, row.replace("`", ""), 'text-anchor="end"'),
                f'<rect x="{BARS_LEFT}" y="{y - 14}" width="{length}" height="18" fill="{color}"/>',
                text(BARS_LEFT + length + 6, y, duration(value), 'text-anchor="start"'),
            ]
    size = f'width="{WIDTH}" height="{y + MARGIN + 4}"'
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">',
        f"<title>{escape(title)}</title>",
        f'<rect {size} fill="white"/>',
    ]
    return "\n".join([*head, *parts, "</svg>\n"])


def text(x: int, y: int, content: str, style: str) -> str:
    return f'<text x="{x}" y="{y}" {style}>{escape(content)}</text>'
