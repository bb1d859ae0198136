"""Tells the database about the aliases of this process's handlers, which no supervisor may have declared yet.

Always true: only an enqueue that was refused is repeated with the aliases, so other enqueues cost nothing more.

Elsewhere: reading them (`are_aliases` in core/db/schema/functions/025_kinds.sql).
"""

import json
from collections.abc import Iterable, Sequence

from supervisor.core.adapters.operation import Operation, RunAtomically
from supervisor.core.db.queries import enqueue as enqueue_sql
from supervisor.core.model.new_job import NewJob, representative_jobs
lazy from supervisor.core.model.handler import registry

_task_names: dict[str, tuple[str, ...]] = {}


def note_task(kind: str, aliases: Iterable[str]) -> None:
    """Remember the aliases of a Django task, which has a handler only in a worker."""
    _task_names[kind] = (kind, *aliases)


def names_of(kind: str) -> tuple[str, ...]:
    """All names of the handler or task of *kind*, as far as this process knows."""
    if (handler := registry().get(kind)) is not None:
        return (handler.kind, *handler.aliases)
    return _task_names.get(kind, (kind,))


def repeated[T](schema: str, jobs: Sequence[NewJob], insert: Operation[T], refusal: T) -> Operation[T]:
    """Run *insert* with the aliases of *jobs*. If they have none, return the *refusal* of the first attempt."""
    kinds = {job.kind for job in representative_jobs(jobs)}
    names_by_kind = {kind: names for kind in kinds if len(names := names_of(kind)) > 1}
    if not names_by_kind:
        return refusal

    def insert_with_aliases() -> Operation[T]:
        yield from enqueue_sql.set_aliases(schema, json.dumps(names_by_kind))
        answer = yield from insert
        yield from enqueue_sql.set_aliases(schema, "")
        return answer

    result: T = yield RunAtomically(insert_with_aliases())
    return result
