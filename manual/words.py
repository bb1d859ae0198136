"""Counts the words of the manual. A word is whatever stands between white space, as for `wc -w`."""

from manual.pages import written


def report() -> str:
    """Return the word count of each written page, the longest first, and then the total."""
    counts = sorted(((len(page.read_text(encoding="utf-8").split()), page.name) for page in written()), reverse=True)
    total = (sum(count for count, _ in counts), "in total")
    return "\n".join(f"{count:7,} {name}" for count, name in [*counts, total])
