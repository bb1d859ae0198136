"""Reads the tree of a workflow's child jobs, and what has become of a child job's workflow.

Always true: a tree has a bounded number of rows, and shows failed jobs first. The counts include the jobs left out.

Elsewhere: the markup (templates/job_family.html); the statements (core/features/failure_handlers/queries.sql).
"""

from collections import deque
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from supervisor.core.adapters.operation import Operation
from supervisor.core.features.failure_handlers import queries

_MAX_CHILDREN: Final = 10
_MAX_ROWS: Final = 50
_MAX_COUNTED: Final = 20_000


@dataclass
class Member:
    """A job in the tree.

    Attributes:
        step: The gather that has enqueued it.
        fate: `compensated` or `replaced` if its workflow has discarded that gather.
        counts: How many child jobs it has of each status. None if the tree was full before they were read.
    """

    id: int
    step: str | None = None
    fate: str | None = None
    counts: dict[str, int] | None = None
    children: list[Member] = field(default_factory=list)

    def descendants(self) -> Iterator[Member]:
        """Yield the jobs below this one."""
        for child in self.children:
            yield child
            yield from child.descendants()


def tree(schema: str, job_id: int) -> Operation[Member]:
    """Read the descendants of a job, one generation after the other, until the tree is full."""
    root = Member(job_id)
    shown = 0
    counted = 0
    unread = deque([root])
    while unread and shown < _MAX_ROWS and counted < _MAX_COUNTED:
        parent = unread.popleft()
        rows = yield from queries.child_jobs(schema, parent.id, _MAX_CHILDREN)
        parent.counts = {"unfinished" if status == "queued" else status: jobs for *_, status, jobs in rows}
        for child_id, step, is_undone, is_past, status, _ in rows[:_MAX_CHILDREN]:
            fate = None
            if is_undone and status == "done":
                fate = "compensated"
            elif is_past:
                fate = "replaced"
            parent.children.append(Member(child_id, step, fate))
        unread += parent.children
        shown += len(parent.children)
        counted += sum(parent.counts.values())
    return root


def replacing_or_compensated_ancestor(schema: str, row: Mapping[str, Any]) -> Operation[dict[str, Any] | None]:
    """Return the ancestor that has replaced the job of *row* or has been compensated, if there is one."""
    rows = yield from queries.replacing_or_compensated_ancestors(schema, row["id"])
    return {"workflow": rows[-1][0], "fate": rows[-1][1]} if rows else None
