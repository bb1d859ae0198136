"""Sparklines: small SVG charts of counts over time.

Always true: the markup contains only numbers and texts of this package, so templates need not escape it. The colours
come from the style sheet.
"""

from collections.abc import Sequence
from functools import lru_cache

from markupsafe import Markup, escape

from supervisor.core.runtime.formatting import format_duration

_WIDTH, _HEIGHT = 120, 28


def spark(counts: Sequence[int], kind: str, label: str, minutes: int = 1) -> Markup:
    """A bar chart with one bar per count, the oldest first.

    Args:
        kind: "good", "bad" or "due". The style sheet chooses the colour by it.
        label: What is counted, such as "done per minute". Screen readers read it.
        minutes: The time that one count covers.
    """
    return _render(tuple(counts), kind, label, minutes)


@lru_cache(maxsize=512)  # a page has two for each queue, and few change between its refreshes
def _render(counts: tuple[int, ...], kind: str, label: str, minutes: int) -> Markup:
    peak = max(counts, default=0)
    step = _WIDTH / max(1, len(counts))
    bars = []
    for index, number in enumerate(counts):
        if number > 0:
            height = max(1.5, (_HEIGHT - 2) * number / peak)
            bars.append(f"M{index * step:.1f} {_HEIGHT}v-{height:.1f}h{step * 0.8:.1f}v{height:.1f}z")
    description = (
        f"{label}: {counts[-1] if counts else 0:,} in the current minute, {peak:,} at most in {len(counts)} minutes"
    )
    if minutes > 1:
        description = f"{label}: at most {peak:,} in {format_duration(60 * minutes)}"
    return Markup(
        '<svg class="spark {kind}" viewBox="0 0 {width} {height}" preserveAspectRatio="none" role="img" '
        'aria-label="{description}"><title>{description}</title>'
        '<path class="base" d="M0 {line}h{width}"/><path d="{bars}"/></svg>'
    ).format(
        kind=kind if kind in ("bad", "due") else "good",
        width=_WIDTH,
        height=_HEIGHT,
        line=_HEIGHT - 0.5,
        description=escape(description),
        bars="".join(bars),
    )
