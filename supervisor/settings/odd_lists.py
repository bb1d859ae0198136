"""Finds lists in the settings that are valid, but probably do not mean what their author intended.

Names may contain almost any character, so `critical default` is a valid name of one queue. But a supervisor would
then serve, consume or keep the wrong jobs, so such a list is refused. An odd host matches nothing, and gets only a
warning. A JSON list says exactly where each name ends, and is always accepted.

Elsewhere: reading lists (quoting.py, values.py); names that match no handler (doctor/checks/names.py).
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from supervisor.settings.environment import variable
from supervisor.settings.fields import Fields
from supervisor.settings.quoting import strip_quotes_and_blanks
from supervisor.settings.values import ALL_QUEUES

_SEPARATOR: Final = (r"[\s;|\u3001\uff0c\uff1b]", "only commas separate items")
_TWO_RULES: Final = ("=", "each item has one =, and only commas separate items")
_PATTERN: Final = (r"[*?%]", "names are not patterns, so list each name")
_HOST_MISTAKES: Final = (
    _SEPARATOR,
    ("/", "write only the host, not a URL"),
    (r"\*|^\.", "hosts are not patterns, so list each host"),
)
_MISTAKES: Final = {
    "queue": (
        _SEPARATOR,
        (r"[:=]\d{1,3}$|^\d+\*", "a weight is written as in critical*4"),
        (r"^[-!^]", "a queue cannot be excluded in this way, so name it in SUPERVISOR_EXCLUDE_QUEUES"),
        _PATTERN,
    ),
    "excluded queue": (_SEPARATOR, (r"^[-!^]", "write only the name"), _PATTERN),
    "rule": (_TWO_RULES, _SEPARATOR, _PATTERN),
    "topic": (_SEPARATOR,),
    "kind": (_TWO_RULES, _SEPARATOR),
    "host": _HOST_MISTAKES,
}
"""For each sort of name: the patterns that suggest a mistake, each with its explanation."""


def odd_names(settings: Fields, texts: Mapping[str, Any]) -> Iterator[str]:
    """Describe each odd name of a queue, kind or topic. *texts* has the settings as they were given, by variable."""
    return _describe(settings, texts, _names(settings))


def odd_hosts(settings: Fields, texts: Mapping[str, Any]) -> Iterator[str]:
    """Like `odd_names`, for the lists of hosts."""
    fields = ("direct_hosts", "dashboard_allowed_hosts")
    return _describe(settings, texts, ((field, "host", host) for field in fields for host in getattr(settings, field)))


def _describe(settings: Fields, texts: Mapping[str, Any], names: Iterator[tuple[str, str, str]]) -> Iterator[str]:
    for field, category, name in names:
        text = texts.get(variable(field))
        if not isinstance(text, str) or strip_quotes_and_blanks(text).startswith(("[", "{", "(")):
            continue
        explanation = next(
            (explanation for pattern, explanation in _MISTAKES[category] if re.search(pattern, name)), None
        )
        if category == "queue" and name.isdecimal() and not settings.queues[0].name.isdecimal():
            explanation = "a weight is written as in critical*4"  # Sidekiq has critical,4
        if explanation is not None:
            yield (
                f"{variable(field)} reads {name!r} as one name: {explanation}. "
                "If the name is right, write the setting as a JSON list"
            )


def _names(settings: Fields) -> Iterator[tuple[str, str, str]]:
    """The field, the sort and the text of each name in a list."""
    yield from (("queues", "queue", queue.name) for queue in settings.queues if queue.name != ALL_QUEUES)
    yield from (("exclude_queues", "excluded queue", name) for name in settings.exclude_queues)
    for field in ("keep_history_by", "keep_dead_by"):
        yield from ((field, "rule", selector.partition(":")[2]) for selector, _ in getattr(settings, field))
    for topic, kind in settings.consume:
        yield "consume", "topic", topic
        yield "consume", "kind", kind
