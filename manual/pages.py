"""The pages of the manual, and what they consist of: code blocks, prose, headings and their anchors."""

import re
from collections import Counter
from pathlib import Path
from typing import Final, NamedTuple

ROOT: Final = Path(__file__).resolve().parents[1]
DOCS: Final = ROOT / "docs"
README: Final = ROOT / "README.md"
INDEX: Final = DOCS / "index.md"
REFERENCE: Final = DOCS / "reference"

#: The pages that `make docs` and `make bench-all` write.
GENERATED: Final = (
    "metrics.md",
    *(f"reference/{name}.md" for name in ("api", "benchmarks", "celery-settings", "cli", "patches", "settings", "sql")),
)

FENCE: Final = re.compile(
    r"^(?P<indent> *)(?P<marks>`{3,})(?P<info>[^`\n]*)\n(?P<code>.*?)^ *(?P=marks)$", re.MULTILINE | re.DOTALL
)


class Block(NamedTuple):
    """A code block. *words* are those behind its language in the first line, and *line* is the number of that line."""

    language: str
    words: tuple[str, ...]
    code: str
    line: int

    @classmethod
    def of(cls, fence: re.Match[str]) -> Block:
        """The block that FENCE has found."""
        language, *words = fence["info"].split() or [""]
        code = re.sub(rf"(?m)^{fence['indent']}", "", fence["code"])
        return cls(language, tuple(words), code, fence.string.count("\n", 0, fence.start()) + 1)

    @property
    def file(self) -> str | None:
        """The name of the file that it shows, if it has one."""
        return next((word for word in self.words if "." in word), None)

    @property
    def is_fragment(self) -> bool:
        """Whether it says that no test runs it."""
        return "fragment" in self.words

    @property
    def test(self) -> str | None:
        """The file of tests/ that it names as its test, without `.py`."""
        return next((word.removeprefix("test=") for word in self.words if word.startswith("test=")), None)


def all_pages() -> list[Path]:
    """The guides, and then the pages of the reference."""
    return [*sorted(DOCS.glob("*.md")), *sorted(REFERENCE.glob("*.md"))]


def address(page: Path) -> str:
    """The name of *page*: its path below docs/, or README.md."""
    return README.name if page == README else page.relative_to(DOCS).as_posix()


def written() -> list[Path]:
    """The README and the pages of docs/ that people write."""
    return [README, *(page for page in all_pages() if address(page) not in GENERATED)]


def blocks(page: Path) -> list[Block]:
    """The code blocks of *page*, in their order."""
    return [Block.of(fence) for fence in FENCE.finditer(page.read_text(encoding="utf-8"))]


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
