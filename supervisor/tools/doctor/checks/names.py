"""Checks that the queues and kinds that the settings name exist."""

import difflib
from collections.abc import Iterable, Iterator

from supervisor.core.settings import ALL_QUEUES, Settings, variable
from supervisor.tools.doctor.context import Context
from supervisor.tools.doctor.report import Verdict, note, ok


async def names(context: Context) -> Iterable[Verdict]:
    """Finds queues, retention rules and consumed topics that match no handler.

    These are only notes: a producer may choose any queue, and another service may have the handler.
    """
    configured_names = list(_configured_names(context.settings))
    if not configured_names:
        return [ok("the settings name no queue and no kind")]
    kinds, queues = await context.db.known_kinds_and_queues()
    if context.kinds is None and not kinds:
        return [ok("not checked, because no handlers are known here")]
    known_names = {"kind": {*kinds, *(context.kinds or ())}, "queue": {*queues, *context.queues}}
    verdicts = []
    for field, category, name in configured_names:
        if name not in known_names[category]:
            close_matches = difflib.get_close_matches(name, known_names[category], n=1)
            verdicts.append(
                note(
                    f"{variable(field)} names the {category} {name!r}, which matches no handler"
                    + (" and no queue in use" if category == "queue" else ""),
                    f"correct the name: did you mean {close_matches[0]!r}?"
                    if close_matches
                    else "correct the name, or remove it",
                )
            )
    return verdicts or [ok("each queue and kind in the settings matches a handler or a queue in use")]


def _configured_names(settings: Settings) -> Iterator[tuple[str, str, str]]:
    """For each name in the settings: its field, "queue" or "kind", and the name."""
    yield from (("queues", "queue", queue.name) for queue in settings.queues if queue.name != ALL_QUEUES)
    yield from (("exclude_queues", "queue", name) for name in settings.exclude_queues)
    for field in ("keep_history_by", "keep_dead_by"):
        for selector, _ in getattr(settings, field):
            category, _, name = selector.partition(":")
            yield field, category, name
    yield from (("consume", "kind", kind) for _, kind in settings.consume)
