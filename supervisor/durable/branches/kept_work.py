"""Detects finished work that a retry would keep, although it started after a step that has since been compensated.

The work may depend on that step: for example, child jobs may have filled a folder that is now deleted. But repeating
the work may be wrong too. A workflow therefore stops before any step runs, and a second retry confirms that the work
should be kept. Other handlers only log a warning.

Elsewhere: the steps that a retry repeats anyway (features/follow_ups/sql/compensation.sql, journal/outdated.py).
"""

from __future__ import annotations

import json
from collections import defaultdict
from itertools import takewhile
from typing import TYPE_CHECKING

from supervisor.durable.branches.tree import functions_of
from supervisor.durable.journal.call import label_of
from supervisor.durable.journal.origin import Origin
from supervisor.durable.queries.steps import StepNote, StoredStep
from supervisor.errors import InvalidStep
from supervisor.model.steps import FOLLOW_UP_HEADER
from supervisor.runtime.log import get_logger
from supervisor.runtime.suggestions import preview_retry

if TYPE_CHECKING:
    from supervisor.durable.host import HostedRun, Store
    from supervisor.durable.journal.journal import Journal

log = get_logger("worker")


async def check(run: HostedRun, store: Store, journal: Journal) -> None:
    """Report kept work in the first run after a compensation. Raises InvalidStep for a workflow."""
    undone = [one for one in journal.past if one.state == "undone"]
    if not undone or (found := _first_kept(journal, undone)) is None:
        return
    (step, cause), job, handler = found, run.job, run.handler
    reason = (
        f"it started after step {label_of(cause)!r}, which has since been compensated, so its work may have been "
        "undone too"
    )
    again = (
        "To run this step and all later steps again, first preview the retry with: "
        f"{preview_retry(job.id, label_of(step))}"
    )
    # Each failure enqueues a new failure handler, so a new id shows that an operator has retried the job since.
    now = [len(undone), json.loads(job.headers).get(FOLLOW_UP_HEADER, {}).get("id")]
    asked = (step.identity or {}).get("asked", now)
    is_confirmed = asked[0] == now[0] and asked[1] != now[1]
    if handler is None or not handler.is_workflow or handler.when_dead is None or is_confirmed:
        did = "keeps the recorded result, unless the step's arguments or child jobs have changed"
        log.warning("step.kept_after_undo", step=label_of(step), reason=reason, did=did, remedy=again)
        return
    marked = step._replace(identity={**(step.identity or {}), "asked": now})
    await store.store(run, [StepNote(job.id, job.token, marked)])
    keep = "If that work is intact, retry the job once more to keep the recorded results"
    raise InvalidStep(job.kind, label_of(step), f"{reason}. {keep}. {again}")


def _first_kept(journal: Journal, undone: list[StoredStep]) -> tuple[StoredStep, StoredStep] | None:
    """Find the first kept step and the compensated step before it. Compensation marks all later steps out of turn."""
    entries = list(journal.to_come())
    later = [one.step for one in takewhile(lambda one: one.is_out_of_turn, reversed(entries))]
    names: defaultdict[str, set[str]] = defaultdict(set)
    for step in (*journal.past, *(one.step for one in entries)):
        names[_item_path(step)].add(step.name)
    for step in reversed(later):
        if step.kind == "jobs" or (step.kind in ("step", "transaction") and step.state == "done"):
            for cause in undone:
                if cause.place < step.place and not _are_peers(cause, step, names):
                    return step, cause
    return None


def _are_peers(cause: StoredStep, step: StoredStep, names: defaultdict[str, set[str]]) -> bool:
    """Whether both are for different items of one loop. *names* has the names of the steps of each item."""
    one, other = _item_path(cause), _item_path(step)
    if one and other:
        other = "".join(f"{part}." for part in other.split(".")[:-1][: one.count(".")])
        return not one.startswith(other) and not names[one].isdisjoint(names[other])
    branches = zip(Origin.of(cause).branch.split("/"), Origin.of(step).branch.split("/"), strict=False)
    return next((functions_of(left) == functions_of(right) for left, right in branches if left != right), False)


def _item_path(step: StoredStep) -> str:
    return (step.identity or {}).get("item_path", "")
