"""Runs one program, while an operator gives random commands, and code is deployed and rolled back."""

from random import Random

from psycopg import Connection

from supervisor import answer_step, enqueue, send, signal
from supervisor.core import adapters
from supervisor.core.control import consequences, paging
from supervisor.core.control.commands import JobCommand
from supervisor.core.control.job_commands import CancelJobs, CompensateJobs, DeleteJobs, RescheduleJobs, RetryJobs
from supervisor.core.db.queries import preflight
from supervisor.core.db.statements import render
from supervisor.core.model.handler import registry
from supervisor.testing import drain
from supervisor.tools.preflight.replay import Replay
from supervisor.workflows.queries.steps import read_step
from tests.workflows.ledger.books import Row, Violation
from tests.workflows.ledger.programs import generate, text_of
from tests.workflows.ledger.shop import Shop

SCHEMA = "supervisor"
_MOVES = 9
_ROWS = """
select id, kind, status, reason, claims, (headers ->> 'supervisor-parent-job')::bigint,
       (headers ->> 'supervisor-follows')::bigint, payload - 'ended'
  from (select id, kind, 'queued', null, claims, headers, payload from supervisor.job
        union all select id, kind, status::text, reason::text, claims, headers, payload from supervisor.dead_letter
        union all select id, kind, 'done', null, 0, headers, payload from supervisor.history
       ) j (id, kind, status, reason) order by id"""
_STEPS = "select name || '#' || number from supervisor.step where job_id = %s and kind <> 'branch' order by place"
_POSTPONED = """
select from supervisor.job
 where headers ? 'supervisor-follows' and coalesce(supervisor.due_at_gate(id), run_at) > now() + interval '1 day'"""
_UNANSWERED = """
select s.job_id, s.name || '#' || s.number from supervisor.step s join supervisor.dead_letter d on d.id = s.job_id
 where s.again = 'answer' order by 1, 2 limit 1"""
_RECEIVING = """
select s.job_id, s.name from supervisor.step s join supervisor.job j on j.id = s.job_id
 where s.kind = 'message' and s.state = 'waiting' order by 1, 2"""
_RECEIVED = """
select m.job_id, m.topic, m.id, s.ended_at from supervisor.message m
  join supervisor.step s on (s.job_id, s.name, s.number, s.state) = (m.job_id, m.topic, m.step, 'done')"""
_HELD = "select id from supervisor.dead_letter where supervisor.held_compensation(id) is not null order by id"
_TOO_LATE = "select id from supervisor.job where id = any (%s) and finish_by < now() + interval '30 days'"


def expire(conn: Connection, job_id: int) -> None:
    """Let the job's deadline pass now, without ending any sleep."""
    conn.execute("update supervisor.job set finish_by = now() where id = %s", [job_id])
    conn.execute(
        render("insert into {schema}.gate_note (at, gate, key) values (now(), {start_gate}, %s)", SCHEMA), [str(job_id)]
    )


class Incident:
    def __init__(self, conn: Connection, rng: Random) -> None:
        self._conn, self._rng, self._run = conn, rng, adapters.of(conn).run
        self._shop = Shop.current = Shop(generate(rng, is_tree=rng.random() < 0.25), is_broken=rng.random() < 0.6)
        self.books = self._shop.books
        self.books.history += [f"{kind}: {text_of(body)}" for kind, body in self._shop.program.items()]
        self._is_settled, self._was_deployed = True, False

    def play(self) -> None:
        """Raises Violation."""
        self._set_version(1)
        if self._rng.random() < 0.1:
            self._deploy()
        enqueue(self._conn, next(iter(self._shop.program)), finish_within=self._rng.choice((None, 20 * 86_400)))
        self._work()
        self._send()
        for _ in range(_MOVES):
            if not self._having("queued", "dead", "cancelled"):
                break
            self._rng.choices((self._command, self._signal, self._deploy), (12, 2, 2))[0]()
        if not self._is_settled:
            self._work()
        if not self._was_deployed:
            self._check()

    def _having(self, *statuses: str) -> list[Row]:
        return [row for row in self.books.jobs.values() if row.status in statuses]

    def _look(self) -> None:
        self.books.observe([Row(*row) for row in self._conn.execute(_ROWS)])
        for row in self._conn.execute(_RECEIVED):
            self.books.received(*row)

    def _held(self) -> list[int]:
        return [row[0] for row in self._conn.execute(_HELD)]

    def _work(self, ahead: float = 0) -> list:
        drain(self._conn, ahead=ahead)
        self._look()
        rows = self._having("queued", "dead", "cancelled")
        self.books.history.append("  = " + ", ".join(f"{one.id} {one.kind} {one.reason or one.status}" for one in rows))
        self._is_settled = True
        return self.books.settle()

    # ---- the world

    def _send(self) -> None:
        for job_id, topic in self._conn.execute(_RECEIVING).fetchall()[:1]:
            self.books.history.append(f"send {job_id} {topic}")
            send(self._conn, job_id, topic, None)
            self._work()

    def _signal(self) -> None:
        self._send()
        if names := self._conn.execute("select signal from supervisor.step where signal > '' order by 1").fetchall():
            [name] = self._rng.choice(names)
            self.books.history.append(f"signal {name}")
            signal(self._conn, name)
            self._work()

    def _set_version(self, version: int) -> None:
        self._version = version
        for kind in self._shop.program:
            registry()[kind].version = version

    def _deploy(self) -> None:
        shop, self._was_deployed = self._shop, True
        if shop.mistakes or self._version > 1:
            shop.mistakes = {}
            self._set_version(1)
        elif (change := self._rng.choice(("step", "step", "value", "version"))) == "version":
            self._set_version(2)
        else:
            shop.mistakes, shop.had_mistakes = {kind: change for kind in shop.program if self._rng.random() < 0.7}, True
        self.books.history.append(f"deploy version {self._version} {shop.mistakes}")
        if self._version > 1:
            self._work(ahead=60)  # stranded workflows are due again
        self._signal()

    def _check(self) -> None:
        """Unchanged code passes `supervisor check --dead`."""
        for page in preflight.pages(self._conn, SCHEMA, preflight.Share(0, 1, 2**62, [], [], True)):
            for job, steps, *_ in (one for one in page if one.steps):
                replay = Replay(job, [read_step(step) for step in steps])
                replay.perform()
                if (found := replay.found()) is not None:
                    raise Violation(f"check fails: {found.rule} of job {job.id}: {found.detail}")

    # ---- the operator

    def _retry(self, row: Row) -> JobCommand:
        rng, options = self._rng, {}
        if rng.random() < 0.3:
            steps = [None, *(name for (name,) in self._conn.execute(_STEPS, [row.id]))]
            options = {"from_step": (step := rng.choice(steps)), "from_start": not step, "new_keys": rng.random() < 0.4}
        if (choice := rng.choice((None, None, "keep", "repeat"))) and hasattr(RetryJobs, "dependent"):
            options["dependent"] = choice
        if rng.random() < 0.3 and hasattr(RetryJobs, "skip_orphans"):
            options["skip_orphans"] = True
        return RetryJobs(**options)

    def _command(self) -> None:
        rng, shop = self._rng, self._shop
        if self._is_settled:
            shop.is_broken ^= rng.random() < (0.5 if shop.is_broken else 0.1)
            shop.refunds_fail = rng.random() < 0.1
        if shop.had_mistakes and rng.random() < 0.3 and (found := self._conn.execute(_UNANSWERED).fetchone()):
            self._give(RetryJobs(), [found[0]], lambda: answer_step(self._conn, *found, None), "answer")
            return
        if shop.had_mistakes and rng.random() < 0.3 and (held := self._held()):
            chosen = [rng.choice(held)]
            self.books.cancelled.update(chosen)
            self.books.totals["held cancellations"] += 1
            self._give(CancelJobs(), chosen, lambda: self._run(CancelJobs().carry_out(SCHEMA, chosen)), "cancel")
            return
        weights = {
            RetryJobs: 14,
            CancelJobs: 5,
            RescheduleJobs: 4,
            CompensateJobs: 5 * shop.had_mistakes,
            DeleteJobs: 1,
        }
        root = self.books.jobs[min(self.books.jobs)]
        if root.status in RetryJobs.statuses and rng.random() < 0.25:
            self._retry_tree(root)
            return
        [kind] = rng.choices(
            [*weights], [weight * bool(self._having(*one.statuses)) for one, weight in weights.items()]
        )
        row = rng.choice(self._having(*kind.statuses))
        command = self._retry(row) if kind is RetryJobs else kind()
        if kind is RescheduleJobs and rng.random() < 0.25:
            command = RescheduleJobs(delay_s=30 * 86_400)
        jobs = ids = [row.id]
        if rng.random() < 0.5 and not getattr(command, "from_step", None):
            narrower = rng.choice(({}, {"kind": row.kind}, {"status": row.status}, {"parent": row.parent}))
            jobs = kind.select({"status": kind.statuses, **narrower})
            ids = self._run(paging.count(SCHEMA, jobs, kept=None)).ids
        self._give(command, ids, lambda: self._run(command.carry_out(SCHEMA, jobs)), command.name)

    def _retry_tree(self, root: Row) -> None:
        """Retry the root, alone or with some of its failed descendants."""
        share = self._rng.choice((0, 0, 0.5, 1))
        children = [row.id for row in self._having(*RetryJobs.statuses) if row.parent and self._rng.random() < share]
        ids = [root.id, *children]
        command = (
            RetryJobs(dependent=self._rng.choice((None, "keep"))) if hasattr(RetryJobs, "dependent") else RetryJobs()
        )
        self.books.totals["tree retries"] += 1
        self._give(command, ids, lambda: self._run(command.carry_out(SCHEMA, ids)), command.name)

    def _give(self, command: JobCommand, ids: list[int], carry_out, name: str) -> None:
        books, was_settled, is_late = self.books, self._is_settled, False
        books.history.append(f"{name} {ids} { ({key: value for key, value in vars(command).items() if value}) }")
        books.totals["commands"] += 1
        found, before = self._run(consequences.preview(SCHEMA, command, ids)).found, books.jobs
        books.previewed(found, ids if command.name == "retry" else [])
        carry_out()
        if name == "compensate":
            books.cancelled.intersection_update(self._held())
        if getattr(command, "delay_s", None):
            for (job_id,) in self._conn.execute(_TOO_LATE, [ids]).fetchall():
                books.totals["deadlines"] += 1
                expire(self._conn, job_id)
                is_late = True
        self._look()
        self._is_settled = False
        asked = sum(one.jobs for one in found if one.effect == "undecided")
        books.totals["questions"] += asked
        staying = asked + sum(
            one.jobs
            for one in found
            if one.effect in ("replaced", "orphan_skipped", "workflow_refused", "cancelled_instead")
        )
        if command.name == "retry" and staying != sum(books.jobs[one].status in ("dead", "cancelled") for one in ids):
            raise Violation("wrong count: of the jobs that stay dead")
        if self._rng.random() < 0.25 and not is_late:  # the next command comes before any worker
            return
        events = self._work()
        if was_settled:
            books.check_promises(
                found, events, refunds_work=not (self._shop.refunds_fail or self._conn.execute(_POSTPONED).fetchall())
            )
            unchanged = before | {one: before[one]._replace(status="dead", reason="step") for one in ids}
            if asked and asked == len(ids) and (events or books.jobs != unchanged):
                raise Violation("more than a question: of a retry that was said to run nothing")
