"""Boxes, arrows and text for the diagrams."""

from collections.abc import Sequence
from html import escape
from typing import Final

Point = tuple[int, int]
LINE: Final = 19
# The colours are those of the dashboard.
_STYLE: Final = """
text { font: 14px system-ui, -apple-system, "Segoe UI", Roboto, Arial, sans-serif; fill: #3d4556 }
.title { font-size: 17px; font-weight: 600; fill: #1b2130 }
rect { fill: #f0f2f6; stroke: #98a2b5 }
.ground { fill: #fff; stroke: #dfe3ea }
.blue { fill: #e4edfd; stroke: #2f6feb }
.green { fill: #e5f5ec; stroke: #1a7f4b }
.amber { fill: #fdf1d8; stroke: #b27a10 }
.red { fill: #fde8ea; stroke: #c02434 }
polyline { fill: none; stroke: #626b7d; stroke-width: 1.5; stroke-linejoin: round; marker-end: url(#head) }
.dashed { stroke: #2f6feb; stroke-dasharray: 5 4; marker-end: none }
"""


def document(title: str, width: int, height: int, parts: Sequence[str]) -> str:
    size = f'width="{width}" height="{height}" viewBox="0 0 {width} {height}"'
    head = '<path d="M0 0 8 4 0 8z" fill="#626b7d"/>'
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" {size}>',
            f"<title>{escape(title)}</title>",
            f"<style>{_STYLE}</style>",
            f'<marker id="head" markerWidth="8" markerHeight="8" refX="7" refY="4" orient="auto">{head}</marker>',
            f'<rect class="ground" x="0.5" y="0.5" width="{width - 1}" height="{height - 1}" rx="10"/>',
            *parts,
            "</svg>\n",
        ]
    )


def box(middle: Point, size: Point, colour: str, title: str, lines: Sequence[str] = ()) -> str:
    (x, y), (width, height) = middle, size
    top = y + 6 - LINE * len(lines) // 2
    return (
        f'<rect class="{colour}" x="{x - width // 2}" y="{y - height // 2}" width="{width}" height="{height}" rx="8"/>'
        f'<text class="title" x="{x}" y="{top - 1}" text-anchor="middle">{escape(title)}</text>'
    ) + text((x, top + LINE), lines, "middle")


def line(points: Sequence[Point], *, dashed: bool = False) -> str:
    """An arrow, or a dashed line without a head."""
    path = " ".join(f"{x},{y}" for x, y in points)
    return f'<polyline class="{"dashed" if dashed else "solid"}" points="{path}"/>'


def text(at: Point, lines: Sequence[str], anchor: str = "start") -> str:
    return "".join(
        f'<text x="{at[0]}" y="{at[1] + LINE * row}" text-anchor="{anchor}">{escape(words)}</text>'
        for row, words in enumerate(lines)
    )
