"""What has really happened: each claim with its keys and its end, noted by a trigger in the claim's own transaction.

Another trigger keeps the ends of jobs that are deleted.
"""

from dataclasses import dataclass
from typing import Final, NamedTuple

from tests.support.database import Database

SCHEMA: Final = """
create table mixer_written (job_id bigint);
create table mixer_claim (
    job_id bigint, claims bigint, n int, began timestamptz, ended timestamptz, queue text, unique_key text,
    ordering_key text, concurrency_key text, rate_key text, fair_key text, started_at timestamptz,
    primary key (job_id, claims));
grant all on mixer_written to public;
create function mixer_n(headers jsonb) returns int language sql
    as $$ select (headers ->> 'n')::int where not headers ?| '{supervisor-follows,supervisor-alert-of}' $$;
create function mixer_note() returns trigger language plpgsql security definer as $$ begin
    if old.lease is null then
        insert into public.mixer_claim
        select new.id, new.claims, public.mixer_n(new.headers), clock_timestamp(), null, new.queue, new.unique_key,
               g.ordering_key, g.concurrency_key, g.rate_key, new.fair_key, new.started_at
          from (select) one left join supervisor.gated g on g.job_id = new.id;
    else
        update public.mixer_claim set ended = clock_timestamp() where job_id = old.id and claims = old.claims;
    end if;
    return case when tg_op = 'DELETE' then old else new end;
end $$;
create trigger mixer_lease before update on supervisor.job for each row
  when ((old.lease is null) <> (new.lease is null)) execute function mixer_note();
create trigger mixer_end before delete on supervisor.job for each row
  when (old.lease is not null) execute function mixer_note();
create table mixer_removed as select id, status, reason, finished_at, attempts, max_attempts, last_error, headers, tags
  from supervisor.dead_letter;
create function mixer_keep() returns trigger language plpgsql security definer as $$ begin
    delete from public.mixer_removed where id = old.id;
    insert into public.mixer_removed
    select * from jsonb_populate_record(null::public.mixer_removed, '{"status": "done"}' || to_jsonb(old));
    return null;
end $$;
create trigger mixer_keep after delete on supervisor.dead_letter for each row execute function mixer_keep();
create trigger mixer_keep after delete on supervisor.history for each row execute function mixer_keep();
"""


class Claim(NamedTuple):
    """One claim of a job. *n* says what was asked for; a job that is replaced gets another one."""

    job: int
    n: int | None
    began: float
    ended: float
    queue: str = "default"
    unique_key: str | None = None
    ordering_key: str | None = None
    concurrency_key: str | None = None
    rate_key: str | None = None
    fair_key: str | None = None
    took: float = 0.0
    """For how long the claiming statement had run at *began*. Rates and deadlines count from its start."""


class End(NamedTuple):
    """How a job has ended, and how many rows it has written in its own transaction."""

    job: int
    n: int | None
    status: str
    reason: str | None
    at: float
    attempts: int = 1
    max_attempts: int = 1
    written: int = 0
    error: str | None = None
    tags: list[str] | None = None
    follows: int | None = None
    """The job whose `when_dead` job it is."""


@dataclass
class Ledger:
    claims: list[Claim]
    """In the order of their beginnings."""
    ends: list[End]


def read(db: Database) -> Ledger:
    claims = db.rows(
        "select job_id, n, extract(epoch from began)::float8, extract(epoch from coalesce(ended, now()))::float8,"
        " queue, unique_key, ordering_key, concurrency_key, rate_key, fair_key,"
        " extract(epoch from began - started_at)::float8 from mixer_claim order by began"
    )
    ends = db.rows(
        "select id, mixer_n(headers), status, reason, extract(epoch from finished_at)::float8, attempts,"
        " max_attempts, coalesce(w.count, 0), left(last_error, 200), tags,"
        " (headers ->> 'supervisor-follows')::bigint from ("
        "   select id, status, reason, finished_at, attempts, max_attempts, last_error, headers, tags"
        "     from supervisor.jobs"
        "   union all select r.* from mixer_removed r join supervisor.deleted_job using (id)) j"
        " left join (select job_id, count(*) from mixer_written group by 1) w on w.job_id = j.id"
        " where finished_at is not null"
    )
    return Ledger([Claim(*row) for row in claims], [End(*row) for row in ends])
