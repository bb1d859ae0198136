"""Tells from the text of a statement whether it writes, for any database, and whether it ends a transaction.

Always true: a statement that is not known to only read counts as a write. What a function does when a query calls it
cannot be seen.
"""

import re
from typing import Any, Final

_QUOTED: Final = re.compile(r"""--[^\n]*|/\*.*?\*/|'[^']*'|"[^"]*"|`[^`]*`""", re.DOTALL)
_WORD: Final = re.compile(r"\w+")
_LOCKS: Final = re.compile(r"\bfor\s+(no\s+key\s+)?update\b")
_CHANGES: Final = re.compile(r"\b(into|update|delete)\b")
_QUERIES: Final = frozenset({"select", "with", "values", "table", "explain", "declare"})
_HARMLESS: Final = frozenset(
    {"show", "set", "reset", "pragma", "fetch", "close", "begin", "start", "savepoint", "release", "rollback", "commit"}
)
_MAY_END: Final = re.compile(r"commit|end|abort|rollback|prepare", re.IGNORECASE)
_BODIES: Final = re.compile(  # what is no statement of its own in PostgreSQL
    r"""--[^\n]*|/\*|\be'(?:[^'\\]|\\.|'')*'|'[^']*'|"[^"]*"|(?<![\w$])(\$\w*\$).*?\1"""
    r"|\bbegin\s+atomic\b.*?;\s*end\b",
    re.DOTALL,
)
_COMMENT_MARK: Final = re.compile(r"/\*|\*/")
_ENDS: Final = re.compile(r"(^|;)\s*(commit|end|abort|prepare\s+transaction|rollback(?!(\s+\w+)?\s+to\b))\b")


def text_of(statement: Any, conn: Any) -> str:
    """The text of *statement*, which may be bytes, or composed by psycopg for *conn*."""
    if hasattr(statement, "as_string"):
        return str(statement.as_string(conn))
    return statement.decode(errors="replace") if isinstance(statement, bytes) else str(statement)


def writes(text: str) -> bool:
    """Whether one of the statements in *text* may change data."""
    for statement in _QUOTED.sub(" ", text).lower().split(";"):
        first = _WORD.search(statement)
        if first is None or first[0] in _HARMLESS:
            continue
        if first[0] not in _QUERIES or _CHANGES.search(_LOCKS.sub("", statement)):
            return True
    return False


def ends_transaction(text: str) -> bool:
    """Whether one of the statements in *text* commits the transaction of PostgreSQL, or rolls all of it back."""
    return _MAY_END.search(text) is not None and _ENDS.search(_without_bodies(text.lower())) is not None


def _without_bodies(text: str) -> str:
    """*text* with a space for each comment, quoted text and body of a function. In PostgreSQL, comments nest."""
    kept, at = [], 0
    while body := _BODIES.search(text, at):
        kept.append(text[at : body.start()])
        at = body.end()
        depth = int(body[0] == "/*")
        while depth and (mark := _COMMENT_MARK.search(text, at)):
            depth += 1 if mark[0] == "/*" else -1
            at = mark.end()
    return " ".join([*kept, text[at:]])
