"""Runs a program twice, the second time with some steps moved into child jobs, and compares values and net effects.

Both forms are interrupted in the same way, repaired, and retried until they succeed. Every workflow is a saga that also
reverses its child workflows. As docs/reference/workflows.md says, a failed child job raises JobsFailed, and a retry
keeps child jobs without a compensation. So the status of a failure is not compared, and a repeated key counts once.
"""

from collections import Counter
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from random import Random
from typing import Any, ClassVar

from psycopg import Connection
from pydantic import BaseModel, Field

from supervisor import AsyncJob, Cancel, Job, NewJob, cancel_jobs, enqueue, handler, retry_jobs, send, signal, workflow
from supervisor.testing import drain
from tests.workflows.ledger.books import Books, Violation
from tests.workflows.ledger.incident import expire
from tests.workflows.ledger.programs import MOST_NAMES, Node, Program, generate, text_of

_REVERSIBLE = ("charge", "reserve", "legs")
_CALLS = (*_REVERSIBLE, "row", "mail", "verify")
_DETAILS = (None, 7, -0.0, 1e23, 2**70, "é\n", {"zz": 1, "a": [1.0, {"y": 2, "b": 3}]})
_WAITS = """
select s.job_id, s.name, s.kind from supervisor.step s join supervisor.job j on j.id = s.job_id
 where s.state = 'waiting' and s.kind in ('signal', 'message')"""
_KEPT_CHILDREN = (
    "select id from supervisor.dead_letter where id in (select unnest(jobs) from supervisor.step where job_id = %s)"
)


class Fare(BaseModel):
    city_tax: int = Field(0, serialization_alias="cityTax")


@dataclass
class Receipt:
    where: str
    key: str
    details: Any
    fare: Fare | tuple[Decimal, date]


class World:
    """One form of a program, and the provider that it calls."""

    current: ClassVar[World]

    def __init__(self, program: Program, moved: set[str], *, is_broken: bool) -> None:
        self.program, self.moved, self.is_broken = program, moved, is_broken
        self.issued: dict[str, Receipt] = {}
        self.refunds = Counter[str]()
        self.values: dict[str, str] = {}

    def call(self, where: str, key: str, may_fail: bool) -> Receipt:
        if may_fail and self.is_broken:
            raise Cancel("out of order")
        rng = Random(where)
        fare = rng.choice((Fare(city_tax=12), (Decimal("1.50"), date(2030, 1, 31))))
        return self.issued.setdefault(key, Receipt(where, key, rng.choice(_DETAILS), fare))

    def net_effects(self, *, has_succeeded: bool) -> dict[str, int]:
        """How far a failed order got depends on timing, and a new child workflow repeats what nothing reverses."""
        net = Counter[str]()
        for key, receipt in self.issued.items():
            if receipt.where.rpartition(" ")[2].startswith(_REVERSIBLE):
                net[receipt.where] += 1 - self.refunds[key]
            elif has_succeeded:
                net[receipt.where] = 1 if "gather" in receipt.where else net[receipt.where] + 1
        return {where: times for where, times in net.items() if times}


async def in_step(job: Job, where: str, may_fail: bool) -> Receipt:
    return World.current.call(where, job.step_key(), may_fail)


async def in_child(job: Job, where: str, may_fail: bool) -> Receipt:
    return World.current.call(where, str(job.id), may_fail)


async def refund(result: Receipt | list[Receipt]) -> None:
    for receipt in result if isinstance(result, list) else [result]:
        World.current.refunds[receipt.key] += repr(receipt) == repr(World.current.issued[receipt.key])


async def _block(job: AsyncJob, body: tuple[Node, ...], path: str, item: int | None) -> list[Receipt]:
    world, receipts = World.current, []
    for at, (what, name, variant, parts) in enumerate(body):
        where, nested = f"{path}.{at} {name}", []
        if what in _CALLS:
            calls = [(where, what == "verify" or variant), *[(f"second {where}", False)] * (what == "legs")]
            if name in world.moved:
                jobs = [NewJob("moved.call", {"where": place, "may_fail": fails}) for place, fails in calls]
                got = await job.gather(name, jobs, item=item)
            else:
                got = [await job.step(name, in_step, job, *call, item=item) for call in calls]
            world.values[where] = repr([(receipt.details, receipt.fare) for receipt in got])
            nested = [got] * (what in _REVERSIBLE)
        elif what == "message":
            await job.receive(where, item=item)
        elif what in ("sleep", "signal"):
            await job.wait_for(f"{job.id} {where}", item=item)
        elif what == "loop":
            nested = [await _block(job, parts[0], f"{where}/{turn}", turn if variant else None) for turn in (1, 2)]
        elif what == "branches":
            branches = [job.spawn(f"b{n}", _block, job, part, f"{where}/{n}", None) for n, part in enumerate(parts)]
            nested = await job.wait_all(branches)
        else:
            jobs = [NewJob("moved.order", {"kind": kind, "path": f"{where}/{kind}"}) for kind in parts]
            nested = await job.gather(name, jobs, item=item)
        receipts += [receipt for part in nested for receipt in part]
    return receipts


async def order(job: AsyncJob, kind: str, path: str = "") -> list[Receipt]:
    return await _block(job, World.current.program[kind], path, None)


def declare() -> None:
    names = [f"{what}{number}" for what in (*_REVERSIBLE, "gather") for number in range(MOST_NAMES)]
    workflow("moved.order", max_attempts=1, compensate=dict.fromkeys(names, refund))(order)
    handler("moved.call")(in_child)


class Comparison:
    def __init__(self, conn: Connection, rng: Random) -> None:
        self._conn, self._program, self.books = conn, generate(rng), Books()
        self._moved = {f"{what}{number}" for what in _CALLS for number in range(MOST_NAMES) if rng.random() < 0.6}
        self._trouble = rng.choice(("failure", "failure", "cancellation", "deadline"))
        self.books.history += [f"{kind}: {text_of(body)}" for kind, body in self._program.items()]
        self.books.history.append(f"{self._trouble}; moved: {sorted(self._moved)}")

    def play(self) -> None:
        """Raises Violation."""
        flat, moved = self._run(set()), self._run(self._moved)
        for what in flat | moved:
            if flat.get(what) != moved.get(what):
                raise Violation(f"other {what} of the two forms: {flat.get(what)} != {moved.get(what)}")
        if flat.get("effects after the failure") or flat["status"] != "done":
            raise Violation(f"wrong outcome of both forms: {flat}")

    def _run(self, moved: set[str]) -> dict[str, object]:
        conn, seen = self._conn, {}
        world = World.current = World(self._program, moved, is_broken=self._trouble == "failure")
        root = enqueue(conn, "moved.order", {"kind": next(iter(self._program))}).id
        drain(conn)
        if self._trouble != "failure":
            (expire if self._trouble == "deadline" else cancel_jobs)(conn, root)
            drain(conn)
        if self._finish(root) != "done":
            seen["effects after the failure"] = world.net_effects(has_succeeded=False)
            world.is_broken = False
            retry_jobs(conn, [root, *(row[0] for row in conn.execute(_KEPT_CHILDREN, [root]))], dependent="keep")
            drain(conn)
        seen["status"] = self._finish(root)
        seen["leftovers that a filter retries"] = retry_jobs(conn, status=["dead", "cancelled"]).retried
        self.books.totals["reverse"] += world.refunds.total()
        return seen | {"values": world.values, "effects": world.net_effects(has_succeeded=True)}

    def _finish(self, root: int) -> str:
        while waits := self._conn.execute(_WAITS).fetchall():
            for job_id, name, kind in waits:
                if kind == "signal":
                    signal(self._conn, name)
                else:
                    send(self._conn, job_id, name, None)
            if not drain(self._conn):
                break
        return self._conn.execute("select status from supervisor.jobs where id = %s", [root]).fetchone()[0]
