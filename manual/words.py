"""Counts the words of the manual. A word is whatever stands between white space, as for `wc -w`."""

import re
from pathlib import Path

from manual.pages import INDEX, address, written


def report() -> str:
    """Return the word counts of the guides and of the written reference, as the index divides them."""
    listed = INDEX.read_text(encoding="utf-8").partition("\n## Reference\n")[2]
    names = {address(INDEX), *re.findall(r"\]\((.*?)\)", listed)}
    guides = [page for page in written() if address(page) not in names]
    reference = [page for page in written() if address(page) in names]
    return f"{_table(guides, 'guides')}\n\n{_table(reference, 'reference pages')}"


def _table(pages: list[Path], what: str) -> str:
    counts = sorted(((len(page.read_text(encoding="utf-8").split()), address(page)) for page in pages), reverse=True)
    total = (sum(count for count, _ in counts), f"in {len(pages)} {what}")
    return "\n".join(f"{count:7,} {name}" for count, name in [*counts, total])
