"""If the database refuses the end of a run, other jobs go on. The end is stored when the database accepts it."""

from collections.abc import Callable

import pytest

from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.service import Service

GUARD = """
create function no_end() returns trigger language plpgsql as $$ begin
    raise exception 'not this one';
end $$;
create trigger no_end before {moment} on supervisor.job for each row when ({what}) execute function no_end();
"""


@pytest.mark.parametrize(
    ("kind", "payload", "moment", "ends", "attempts"),
    [
        ("t.effect", {"note": "odd"}, "delete", "done", 1),
        ("t.fail", {"times": 99}, "delete", "dead", 1),
        ("t.fail", {"times": 99}, "update", "dead", 2),  # the retry is refused
    ],
)
def test_other_jobs_go_on_beside_a_rejected_ack(
    kind: str,
    payload: dict[str, object],
    moment: str,
    ends: str,
    attempts: int,
    db: Database,
    service: Callable[..., Service],
) -> None:
    what = (
        "old.queue = 'odd'"
        if moment == "delete"
        else "old.queue = 'odd' and old.lease is not null and new.lease is null"
    )
    db.execute(GUARD.format(moment=moment, what=what))
    one = service(processes=1, concurrency=1, prefetch=1, retry_base_s=0.05)
    [odd] = enqueue(db, kind, payload, queue="odd", max_attempts=attempts)
    told = one.wait_event("result.set_aside")
    assert (told["job_id"], "not this one" in told["reason"]) == (odd, True)
    enqueue(db, "t.effect", {"note": "other"}, count=5)
    db.wait_for("select count(*)::int from effects where note = 'other'", 5)
    db.wait_for("select count(*)::int from supervisor.history where kind = 't.effect' and queue = 'default'", 5)
    assert db.value("select status from supervisor.jobs where id = %s", [odd]) == "running"
    db.execute("drop trigger no_end on supervisor.job")
    db.wait_for("select status from supervisor.jobs where id = %s", ends, 40, params=[odd])
    assert db.value("select claims from supervisor.jobs where id = %s", [odd]) == attempts


def test_a_claim_that_loses_a_deadlock_is_repeated_and_costs_no_attempt(
    db: Database, service: Callable[..., Service]
) -> None:
    """The server can make a claim wait for a bulk enqueue in spite of SKIP LOCKED, and may then roll back either."""
    db.execute("""
        create sequence claims;
        create function deadlock() returns trigger language plpgsql security definer as $$ begin
            if nextval('public.claims') in (1, 4, 5) then raise deadlock_detected; end if;
            return new;
        end $$;
        create trigger deadlock before update on supervisor.job for each row
            when (old.lease is null and new.lease is not null) execute function deadlock();
    """)
    enqueue(db, "t.effect", {"note": "once"}, count=6, max_attempts=1)

    service(processes=1, concurrency=1, prefetch=1)

    db.wait_for("select count(*)::int from supervisor.jobs where status = 'done' and claims = 1", 6)
    assert list(db.effects("once").values()) == [1] * 6
    assert db.value("select last_value from claims") >= 9
