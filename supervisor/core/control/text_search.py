"""Builds case-insensitive text searches that give the same results under every database locale.

The database lowercases only ASCII letters itself, and receives a list of replacements for the other letters.

Always true: both sides are folded letter by letter with one table, so the exact text always matches.

Elsewhere: the search (has_text in core/db/schema/functions/079_filter.sql).
"""

from collections.abc import Iterable
from functools import cache
from typing import Final

_LAST_CASED_CODE_POINT: Final = 0x1FFFF
_DOTTED_I: Final = "i\N{COMBINING DOT ABOVE}"
# The lowercase of I depends on the language, so all variants count as one letter.
_TURKISH: Final = {0x130: "i", 0x131: "i"}


@cache
def _folds() -> dict[int, str]:
    """What each character is replaced with, if it has another case."""
    return {
        code: replacement
        for code in range(_LAST_CASED_CODE_POINT)
        if (replacement := chr(code).casefold()) != chr(code)
    } | _TURKISH


def build_search(texts: Iterable[str]) -> dict[str, object]:
    """The search for any of *texts*, as the SQL takes it."""
    folds = _folds()
    folded = {form.translate(folds) for text in texts for form in (text, text.lower())}
    folded |= {text.replace(_DOTTED_I, "i") for text in folded}
    letters = set("".join(folded))
    pairs = [
        [chr(code).encode().hex(), replacement]
        for code, replacement in folds.items()
        if code > 127 and letters.issuperset(replacement)
    ]
    return {"texts": sorted(folded), "folds": pairs}
