"""The pages of the manual, and what they consist of: code blocks, prose, headings and their anchors."""

import re
from collections import Counter
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[1]
DOCS: Final = ROOT / "docs"
README: Final = ROOT / "README.md"

FENCE: Final = re.compile(
    r"^(?P<indent> *)(?P<marks>`{3,})(?P<info>[^`\n]*)\n(?P<code>.*?)^ *(?P=marks)$", re.MULTILINE | re.DOTALL
)


def prose(text: str) -> str:
    """*text* without its code blocks."""
    return FENCE.sub("", text)


def anchor(heading: str) -> str:
    """The anchor that GitHub gives to the first heading with this text."""
    shown = re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", heading)
    return re.sub(r"[^\w\- ]", "", shown.strip().lower()).replace(" ", "-")


def anchors(text: str) -> list[str]:
    """The anchors of a page's headings, in their order. GitHub numbers those that come again."""
    seen: Counter[str] = Counter()
    found = []
    for name in map(anchor, re.findall(r"^#+ (.*)$", prose(text), re.MULTILINE)):
        found.append(f"{name}-{seen[name]}" if seen[name] else name)
        seen[name] += 1
    return found
