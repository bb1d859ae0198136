"""Which recorded steps a retry runs again, and whether their idempotency keys change.

The preview reads only the database. It cannot know that the handler's code has renamed a step, which changes its key.

Elsewhere: how a run chooses keys (durable/journal/keys.py); the retry (db/schema/functions/057_steps_repair.sql).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from supervisor.db.queries import job_commands as commands

if TYPE_CHECKING:
    from supervisor.adapters.operation import Operation

RENAMED: Final = (
    "a step gets a new idempotency key after all, and repeats its effect, if its name or item has changed in the code, "
    "or if a compensation job that is still to finish reverses it"
)


class RepeatedStep(NamedTuple):
    """A step that runs again. *kind* is step, transaction or jobs (a gather). *new_key* is always true for a gather."""

    step: str
    item: str | None
    kind: str
    new_key: bool

    @property
    def text(self) -> str:
        """What happens to the step, for people. It quotes the user's names, so escape it on a page."""
        title = self.step if self.item is None else f"{self.step} ({self.item})"
        if self.kind == "jobs":
            return f"{title} adds new child jobs, which have new idempotency keys"
        verb = "writes again" if self.kind == "transaction" else "runs again"
        return f"{title} {verb}, with {'a new' if self.new_key else 'the same'} idempotency key"


def committed(schema: str, ids: list[int]) -> Operation[list[int]]:
    """Those of the jobs that a retry leaves alone, because it would repeat their committed transaction."""
    return commands.committed(schema, ids)


def preview(
    schema: str, job_id: int, from_step: str | None = None, *, from_start: bool = False, new_keys: bool = False
) -> Operation[list[RepeatedStep]]:
    """The steps that a retry with these options would run again, in their order. Nothing is changed."""
    rows = yield from commands.repeated_steps(schema, job_id, commands.Start(from_step, new_keys), from_start)
    return [RepeatedStep(*row) for row in rows]
