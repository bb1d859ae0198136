"""Counts the child jobs of workflows, without reading those that are done.

Elsewhere: the summary of a whole tree, and its words (core/control/children.py).
"""

import json
from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple

from supervisor.core.adapters.operation import Operation
from supervisor.core.db.arrays import numbers
from supervisor.core.db.queries.lookups import look_up
from supervisor.core.db.sending import array, parse_timestamp, send

_TABLES: Final = ("dead_letter", "job_after", "cause", "gated", "need_job", "need", "paused_kind", "queue")
"""What the counts read besides the tables of `get_job`."""


class ChildGroup(NamedTuple):
    """The jobs that one workflow has gathered, and that are in the same state for the same reason.

    Attributes:
        state: dead, rejected, cancelled, running, queued or waiting.
        reason, name, since: As in `ChildWait`. *reason* is None for jobs that have finished.
        family: What their names have in common.
        is_own: False if the workflow has only joined them through their unique keys.
        ids, names: The first jobs, and the name of what each waits for.
        workflows: Those of the own jobs that have gathered jobs themselves.
    """

    state: str
    reason: str | None
    name: str | None
    family: str | None
    since: datetime | None
    is_own: bool
    jobs: int
    ids: list[int]
    names: list[str | None]
    workflows: list[int]


class GatheredCounts(NamedTuple):
    """How many child jobs a workflow has, and the groups of the gathered jobs that are not done."""

    total: int
    groups: list[ChildGroup]


def unreadable_tables(schema: str) -> Operation[list[str]]:
    """The tables that `child_groups` needs, and that the caller may not read. A denial would abort its transaction."""
    text = "select t from unnest(%s::text::text[]) t where not has_table_privilege('{schema}.' || t, 'select')"
    return [row[0] for row in (yield from send(schema, text, array(_TABLES)))]


def child_groups(schema: str, ids: Sequence[int], max_named: int) -> Operation[dict[int, GatheredCounts]]:
    """The counts of each of the jobs *ids* that has gathered jobs."""
    rows = yield from look_up(schema, "child_groups", ids=numbers(ids), most=max_named)
    return {
        workflow: GatheredCounts(
            total,
            [ChildGroup(**group | {"since": parse_timestamp(group["since"])}) for group in json.loads(groups or "[]")],
        )
        for workflow, total, groups in rows
    }
