"""The verdict, from what is stored and what was logged; it knows nothing of how the service works inside.

lost            a committed job that is neither done nor dead, or done without a whole run
doubled         a second whole run of a job that did not ask for one, with no lapsed lease to explain it
mixed           an answer that was another job's, or none, from a pool or a thread that was made at import
buried          a job dead for crashes that it cannot have caused: it did not run alone
left running    a job that a service still held when it had exited by itself
robbed          a living worker whose lease was taken, though it had passed while no supervisor could renew
wrongly charged a crash that no death and no lapsed lease explains; a failure of a kind that never fails
stuck           a job left queued or running after everything has been calm
inexact         an effect of job.transaction() that is not there exactly once
out of order    two jobs of one ordering_key at one time, or the later one first
over limit      more of a concurrency_key at one time than its limit
too soon        two starts of a rate_key closer than its rate
early           a child that ran before its parents had ended, or though one is dead
stranded        what is left of gates after everything has been calm
unlawful        a random durable handler with other effects or another result than in memory (programs.py)
"""

import json
from dataclasses import dataclass, field
from typing import Any, Final

from tests.chaos.calm import reasons
from tests.chaos.keys import kept
from tests.support.database import Database

FINDINGS: Final = (
    "lost", "doubled", "wrongly_charged", "buried", "stuck", "left_running", "robbed", "overlapping", "inexact",
    "mixed", "out_of_order", "over_limit", "too_soon", "early", "stranded", "unlawful",
)  # fmt: skip

_OVERLAPPING: Final = """
select a.job_id, a.token, b.token as second, e.at as ended, b.at as second_began, (
           select jsonb_agg(jsonb_build_array(l.session, s.closed_as, s.closed_at))
             from chaos_lease l left join supervisor.session s on s.id = l.session
            where l.job_id = a.job_id and l.token = a.token) as sessions
  from chaos_run a
  join chaos_run e on e.job_id = a.job_id and e.token = a.token and e.note = 'end'
  join chaos_run b on b.job_id = a.job_id and b.token > a.token and b.note = 'begin' and b.at < e.at
  left join chaos_lapsed p on p.job_id = a.job_id and p.token = a.token
 where a.note = 'begin' and (p.at is null or p.at > b.at)
"""
"""A run that began before an earlier one of its job had ended, whose lease had not been taken away by then."""

_BURIED: Final = """
select d.id, d.kind, d.crashes, d.max_crashes, c.entry ->> 'claims' as token, c.entry ->> 'error' as said,
       b.jobs as beside
  from supervisor.dead_letter d
 cross join lateral jsonb_array_elements(d.errors) c (entry)
 cross join lateral (
     select array_agg(distinct r.job_id) as jobs
       from (select * from chaos_lease m where m.job_id = d.id and m.token = (c.entry ->> 'claims')::bigint
              order by m.turn desc limit 1) mine  -- a job that was handed over has left its first session unstarted
       join chaos_lease l on l.session = mine.session and l.job_id <> mine.job_id
       join chaos_run r on r.job_id = l.job_id and r.token = l.token and r.note = 'begin'
      where r.at < (c.entry ->> 'at')::timestamptz
        and not exists (select from chaos_lease n where n.job_id = l.job_id and n.token = l.token and n.turn > l.turn)
        and not exists (select from chaos_run e where e.job_id = r.job_id and e.token = r.token and e.note <> 'begin'
                           and e.at < (c.entry ->> 'at')::timestamptz)
        and not exists (select from chaos_exact x where x.job_id = r.job_id and x.token = r.token)
        and not exists (select from supervisor.jobs j cross join lateral jsonb_array_elements(j.errors) o (entry)
                         where j.id = r.job_id and (o.entry ->> 'claims')::bigint = r.token
                           and o.entry ->> 'event' = 'failed')) b
 where d.reason = 'crashes' and d.kind <> 'c.poison' and c.entry ->> 'event' = 'crashed' and b.jobs is not null
"""
"""Crashes that a dead job was charged with though others ran beside it: had begun, and neither ended nor failed yet."""

_LIFE: Final = """
select a.kind, (select jsonb_agg(jsonb_build_array(r.token, r.note, r.pid, r.session, r.at) order by r.at)
                  from chaos_run r where r.job_id = a.job_id),
       (select jsonb_agg(jsonb_build_array(l.token, l.session, l.claim, l.started_at, s.name, s.closed_as, s.closed_at)
                         order by l.started_at)
          from chaos_lease l left join supervisor.session s on s.id = l.session where l.job_id = a.job_id)
  from chaos_asked a where a.job_id = %(id)s
"""
"""A job's kind, its runs, and the sessions that it was held under."""

_COVERED: Final = """
select 'second runs, each with the lease of the first', count(*)::int from chaos_run where note = 'begin' and token > 1
union all select 'runs whose lease passed', count(*)::int from chaos_lapsed
union all select 'effects that must be there once', count(*)::int from chaos_asked where kind in ('c.exact', 'c.hold')
union all select 'answers compared', count(*)::int from chaos_answer
union all select 'of these, of what was opened at import', count(*)::int from chaos_answer where at_import
union all select 'dead for crashes', count(*)::int from supervisor.dead_letter where reason = 'crashes'
union all select 'of these, the load''s poison', count(*)::int
  from supervisor.dead_letter where reason = 'crashes' and kind = 'c.poison'
"""


@dataclass
class Verdict:
    """The table of a run."""

    jobs: int = 0
    runs: int = 0
    done: int = 0
    dead: int = 0
    retried_whole: int = 0
    explained: dict[str, int] = field(default_factory=dict)
    lost: list[Any] = field(default_factory=list)
    doubled: list[Any] = field(default_factory=list)
    wrongly_charged: list[Any] = field(default_factory=list)
    buried: list[Any] = field(default_factory=list)
    stuck: list[Any] = field(default_factory=list)
    left_running: list[Any] = field(default_factory=list)
    robbed: list[Any] = field(default_factory=list)
    overlapping: list[Any] = field(default_factory=list)
    inexact: list[Any] = field(default_factory=list)
    mixed: list[Any] = field(default_factory=list)
    out_of_order: list[Any] = field(default_factory=list)
    over_limit: list[Any] = field(default_factory=list)
    too_soon: list[Any] = field(default_factory=list)
    early: list[Any] = field(default_factory=list)
    stranded: list[Any] = field(default_factory=list)
    unlawful: list[Any] = field(default_factory=list)
    keys: dict[str, Any] = field(default_factory=dict)
    """How many jobs had keys and parents, and how many of a limit were seen at one time."""
    covered: dict[str, int] = field(default_factory=dict)
    """How many there were of what was checked."""

    @property
    def clean(self) -> bool:
        return not any(getattr(self, name) for name in FINDINGS)

    def table(self) -> str:
        lines = [
            f"jobs              {self.jobs}",
            f"runs              {self.runs}",
            f"done              {self.done}",
            f"dead              {self.dead}",
            f"whole runs again  {self.retried_whole}   explained: {self.explained or '{}'}",
            *(f"  {what}: {count}" for what, count in self.covered.items()),
            f"keys              {', '.join(f'{name} {count}' for name, count in self.keys.items())}",
            *(f"{name.replace('_', ' '):17} {len(getattr(self, name))}" for name in FINDINGS),
        ]
        for name in FINDINGS:
            lines += [f"  {name}: {json.dumps(found, default=str)}" for found in getattr(self, name)[:10]]
        return "\n".join(lines)


def check(db: Database) -> Verdict:
    """Compare everything that should agree."""
    verdict = Verdict()
    verdict.jobs = db.value("select count(*)::int from chaos_asked")
    verdict.runs = db.value("select count(*)::int from chaos_run where note = 'begin'")
    verdict.done = db.value("select count(*)::int from supervisor.history where kind ^@ 'c.'")
    verdict.dead = db.value("select count(*)::int from supervisor.dead_letter where kind ^@ 'c.'")
    verdict.stuck = reasons(db)
    _lost(db, verdict)
    _doubled(db, verdict)
    _charges(db, verdict)
    verdict.overlapping = db.rows(_OVERLAPPING)
    verdict.buried = db.rows(_BURIED)
    verdict.mixed = db.rows(
        "select job_id, token, whom, answered, at_import from chaos_answer where answered is distinct from job_id"
    )
    verdict.covered = dict(db.rows(_COVERED))
    verdict.inexact = db.rows(
        "select a.job_id, a.kind, count(e.job_id)::int from chaos_asked a left join chaos_exact e using (job_id)"
        " where a.kind in ('c.exact', 'c.hold') and a.job_id not in (select id from chaos_waiting)"
        " and not exists (select from supervisor.dead_letter d where d.id = a.job_id and d.reason = 'parent')"
        " group by 1, 2 having count(e.job_id) <> 1"
    )
    findings, verdict.keys = kept(db)
    for name, found in findings.items():
        setattr(verdict, name, found)
    return verdict


def _lost(db: Database, verdict: Verdict) -> None:
    verdict.lost = db.rows(
        "select a.job_id, a.kind, 'gone' from chaos_asked a"
        " where not exists (select from supervisor.jobs j where j.id = a.job_id)"
        " union all "
        "select a.job_id, a.kind, 'done without a whole run' from chaos_asked a"
        " join supervisor.history h on h.id = a.job_id"
        " where a.kind not in ('c.exact', 'c.hold') and not exists"
        " (select from chaos_run r where r.job_id = a.job_id and r.note = 'end')"
        " union all "
        "select d.id, d.kind, 'dead: ' || d.reason from supervisor.dead_letter d"
        " left join chaos_asked a on a.job_id = d.id"
        " where d.kind not in ('c.broken', 'c.poison', 'c.stubborn') and d.reason <> 'crashes'"
        " and not d.kind ^@ 'program.' and not (d.reason = 'parent' and a.after_failed = 'cancel'"
        "          and exists (select from supervisor.dead_letter p where p.id = any(a.after)))"
        " union all "
        "select d.id, d.kind, 'cancelled without a reason' from supervisor.dead_letter d"
        " left join chaos_asked a on a.job_id = d.id"
        " where d.status = 'cancelled' and a.after_failed is distinct from 'cancel' and not d.kind ^@ 'program.'"
        " union all "
        "select h.id, h.kind, 'invented' from supervisor.history h"
        " where not exists (select from chaos_asked a where a.job_id = h.id) and not h.kind ^@ 'program.'"
    )
    done = db.value("select count(*)::int from supervisor.history where kind in ('c.broken', 'c.poison', 'c.stubborn')")
    if done:
        verdict.lost.append(("done though it cannot be", done))


def _doubled(db: Database, verdict: Verdict) -> None:
    """A whole run after a whole run.

    Right only if the first one's session was taken for dead, or if the job's own record says that its
    process ended before the result could be reported: its last effect was committed, and then it was killed.
    """
    again = db.rows(
        "select job_id, array_agg(token order by token) from chaos_run where note = 'end'"
        " group by job_id having count(*) > 1"
    )
    verdict.retried_whole = len(again)
    for job_id, tokens in again:
        [(errors,)] = db.rows("select errors from supervisor.jobs where id = %s", (job_id,))
        said = {error["claims"]: error["event"] for error in errors}
        for token in tokens[:-1]:
            lapsed = db.value("select at from chaos_lapsed where job_id = %s and token = %s", (job_id, token))
            if said.get(token) in ("suspect", "interrupted"):
                why = "killed after its effect"
            elif said.get(token) == "crashed":
                why = "lease passed, or killed after its effect"
            elif lapsed is not None:
                why = "lease passed"
            else:
                verdict.doubled.append((job_id, tokens, token, said, *db.rows(_LIFE, {"id": job_id})[0]))
                continue
            verdict.explained[why] = verdict.explained.get(why, 0) + 1


def _charges(db: Database, verdict: Verdict) -> None:
    charged = db.rows(
        "select id, kind, crashes, attempts, status, errors from supervisor.jobs"
        " where status in ('dead', 'queued', 'running') and crashes > 0"
        " union all select id, kind, crashes, attempts, 'done', null from supervisor.history where crashes > 0"
    )
    for job_id, kind, crashes, _, _, errors in charged:
        if kind.startswith("program."):  # their runs are not in chaos_run
            continue
        # A crash needs a run that began and did not end, or a lease that passed (a job that was only held counts too).
        cut = db.value(
            "select count(*)::int from chaos_run b where b.job_id = %s and b.note = 'begin' and not exists"
            " (select from chaos_run e where e.job_id = b.job_id and e.token = b.token and e.note = 'end')",
            (job_id,),
        )
        passed = db.value("select count(*)::int from supervisor.session where closed_as = 'reaped'")
        said = [error for error in errors or [] if error["event"] == "crashed"]
        by_lease = sum("lease passed" in error["error"] for error in said)
        if crashes > cut + by_lease and not (errors is None and passed) and kind not in ("c.exact", "c.hold"):
            verdict.wrongly_charged.append((job_id, kind, crashes, cut, errors))
    verdict.wrongly_charged += db.rows(
        "select id, kind, attempts, last_error from supervisor.jobs"
        " where kind in ('c.fast', 'c.async', 'c.sync') and attempts > 1"
    )
