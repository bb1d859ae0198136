"""Runs a saga twice, with plain steps and with nested workflows and child jobs, and compares the provider's calls.

Resources have fixed names, so a late reversal deletes the work of the next run. One call fails or is interrupted after
it has taken effect. Some reversals fail until the next run has been requested, by a retry or a job with the same key.
"""

import asyncio
from collections.abc import Iterator
from itertools import count
from random import Random
from typing import Any, ClassVar

import psycopg

import supervisor
from supervisor import AsyncJob, Cancel, Job, NewJob, Retry, cancel_jobs, enqueue, handler, retry_jobs, workflow
from supervisor.testing import drain
from tests.workflows.ledger.books import Books, Violation
from tests.workflows.ledger.incident import expire

_BACKOFF_S = 600
_MAX_DEPTH = 3
_NESTED = ("workflow", "saga")
ChildJob = getattr(supervisor, "ChildJob", str)  # releases before 0.9.0 leave that parameter at its default

Plan = list[tuple[str, Any]]
"""Each entry is `step`, `async` or `sync` with the name of a resource, or `workflow` or `saga` with another plan.
A `saga` is reversed by its own compensations, and a `workflow` by that of its gather.
"""


def _generate(rng: Random, numbers: Iterator[int], depth: int = 0) -> Plan:
    nesting = _MAX_DEPTH - depth
    ways = rng.choices(("step", "async", "sync", *_NESTED), (3, 2, 1, nesting / 2, nesting), k=rng.randint(1, 3))
    return [(way, _generate(rng, numbers, depth + 1) if way in _NESTED else f"r{next(numbers)}") for way in ways]


def _names(plan: Plan) -> list[str]:
    return [name for way, part in plan for name in (_names(part) if way in _NESTED else [part])]


class Provider:
    current: ClassVar[Provider]

    def __init__(self, operator: psycopg.Connection, root: int, trouble: str, victim: str, down: set[str]) -> None:
        self._operator, self._root, self._trouble, self._victim, self.down = operator, root, trouble, victim, down
        self.keys: dict[str, str] = {}
        self.calls: list[str] = []

    def create(self, job: Job, name: str) -> None:
        self.keys[name] = job.step_key("create", item=name)
        self.calls.append(f"create {name}")
        if name != self._victim:
            return
        self._victim = ""
        if self._trouble == "failure":
            raise Cancel("the reply was lost")
        if self._trouble == "deadline":
            expire(self._operator, self._root)
            self._operator.execute("select supervisor.pass_notes('-infinity', 1000)")
        else:
            cancel_jobs(self._operator, self._root)
        job.services._run.stop("cancel")  # as a worker does when it is notified

    def drop(self, names: list[str]) -> None:
        if self.down.intersection(names):
            raise Retry(after=_BACKOFF_S)
        for name in reversed(names):
            self.calls.append(f"drop {name}")
            self.keys.pop(name, None)


async def create(job: Job, name: str) -> list[str]:
    Provider.current.create(job, name)
    if job.cancelled:
        await asyncio.Event().wait()
    return [name]


def create_blocking(job: Job, name: str) -> list[str]:
    Provider.current.create(job, name)
    if job.cancelled:
        raise InterruptedError
    return [name]


async def drop_step(names: list[str] | None, item: str) -> None:
    Provider.current.drop([item])


async def drop_child(names: list[str] | None, child: ChildJob = None) -> None:
    if child is not None and child.kind != "nested.workflow":
        name = child.payload["name"]
        names = [name] if Provider.current.keys.get(name) == child.step_key("create", item=name) else []
    Provider.current.drop(names)


async def provision(job: AsyncJob, plan: Plan) -> list[str]:
    for way, part in plan:
        if way == "step":
            await job.step("create", create, job, part, item=part)
        elif way == "saga":
            await job.gather("saga", [NewJob("nested.workflow", {"plan": part})])
        else:
            await job.gather("child", [NewJob(f"nested.{way}", {"plan" if way == "workflow" else "name": part})])
    return _names(plan)


def declare() -> None:
    workflow("nested.workflow", compensate={"create": drop_step, "child": drop_child})(provision)
    handler("nested.async")(create)
    handler("nested.sync")(create_blocking)


class Comparison:
    def __init__(self, conn: psycopg.Connection, rng: Random) -> None:
        self._conn, self._plan, self.books = conn, _generate(rng, count()), Books()
        self._names = _names(self._plan)
        self._created = self._names[: rng.randint(1, len(self._names))]
        self._trouble = rng.choice(("failure", "cancellation", "deadline"))
        self._down = set(rng.choices(self._created[-2:], k=rng.randint(0, 1)))
        self._next = rng.choice(("retry", "retry", "ordering_key", "unique_key"))
        self.books.history += [
            str(self._plan),
            f"{self._trouble} at {self._created[-1]}; down: {self._down}; then: {self._next}",
        ]

    def play(self) -> None:
        """Raises Violation."""
        flat, nested = self._run([("step", name) for name in self._names]), self._run(self._plan)
        for what in flat:
            if flat[what] != nested[what]:
                raise Violation(f"other {what} of the two forms: {flat[what]} != {nested[what]}")
        if flat["resources"] != set(self._names) or len(flat["reversals"]) != len(self._created):
            raise Violation(f"wrong outcome of both forms: {flat}")
        self.books.totals.update({"reverse": len(self._created), self._trouble: 1, "outages": len(self._down)})

    def _run(self, plan: Plan) -> dict[str, Any]:
        conn, key = self._conn, {} if self._next == "retry" else {self._next: "customer"}
        root = enqueue(conn, "nested.workflow", {"plan": plan}, **key).id
        provider = Provider.current = Provider(conn, root, self._trouble, self._created[-1], {*self._down})
        drain(conn)
        if key:
            enqueue(conn, "nested.workflow", {"plan": plan}, **key)
        else:
            if "saga" in str(self._plan):  # the retry of a child job waits only for its own compensation
                provider.down.clear()
                drain(conn, ahead=_BACKOFF_S)
            # A gather that nothing has compensated keeps its failed child saga, which resumes with the workflow.
            retry_jobs(conn, status=["dead", "cancelled"], dependent="keep")
        drain(conn)
        provider.down.clear()
        drain(conn, ahead=_BACKOFF_S)
        drops = [call for call in provider.calls if call.startswith("drop")]
        calls, first_run = provider.calls, 2 * len(self._created)
        if not key and "saga" in str(self._plan):  # a failed child saga resumes at once, beside its workflow
            calls = calls[:first_run] + sorted(calls[first_run:])
        return {
            "resources": set(provider.keys),
            "reversals": sorted(drops),
            # In an outage, a workflow does not wait with its own reversals for those of its child.
            "order": [call.split()[0] for call in calls] if self._down else calls,
            "unfinished jobs": conn.execute("select count(*) from supervisor.job").fetchone()[0],
        }
