"""The commits that the states of tasks cost, and the statements of their caller. tests/costs has the worker's calls."""

import json

import celery.app.task
import pytest
from celery import chord, group

from supervisor.core.adapters.psycopg import PsycopgAdapter
from tests.celery import shop
from tests.celery.helpers import APP, PATIENCE_S

NOTE_WRITERS = """
create table public.writers (xid text default pg_current_xact_id());
create function public.note_writer() returns trigger language plpgsql security definer as $$
begin
    insert into public.writers default values;
    return null;
end $$;
create trigger note_writer after insert or update or delete on supervisor.celery_state
    for each row when (current_setting('application_name') = 'pg-supervisor celery')
    execute function public.note_writer();
"""


@pytest.mark.parametrize("tracks_starts", [False, True])
def test_each_state_costs_one_commit(db, service, tracks_starts):
    db.execute(NOTE_WRITERS)
    settings = json.dumps({"task_track_started": tracks_starts})
    service(celery=APP, handlers="", processes=1, env={"SHOP_SETTINGS": settings})

    def commits(signature):
        db.execute("delete from public.writers")
        signature.apply_async()
        db.wait_for("select count(*) from supervisor.job", 0, PATIENCE_S)
        return db.value("select count(distinct xid) from public.writers")

    per_run = 1 + tracks_starts
    stores_start = tracks_starts and not hasattr(celery.app.task, "get_actual_ignore_result")  # as in Celery 5.3
    assert commits(shop.echo.s().set(ignore_result=True)) == int(stores_start)
    assert commits(shop.echo.s()) == per_run
    assert commits(shop.order.s(False)) == per_run, "a failure"
    assert commits(shop.measure.s({"text": "a"})) == 2 * per_run, "a retry"
    assert commits(shop.add.s(1, 2) | shop.add.s(3)) == 2 * per_run + 1, "one more sends the next step only once"
    members = [shop.add.s(number, 0) for number in range(3)]
    assert commits(chord(members, shop.total.s())) == 4 * per_run + 1, "one more stores the chord's size"


def test_a_caller_sends_one_statement_for_each_task_and_one_for_all_results(db, service, monkeypatch):
    service(celery=APP, handlers="", processes=1)
    fetch, sent = PsycopgAdapter.fetch, []

    def note_and_fetch(adapter, statement):
        sent.append(statement)
        return fetch(adapter, statement)

    monkeypatch.setattr(PsycopgAdapter, "fetch", note_and_fetch)
    for signature, tasks in [(shop.add.s(1, 2), 1), (group(shop.add.s(number, 0) for number in range(5)), 5)]:
        sent.clear()
        result = signature.apply_async()
        assert len(sent) == tasks
        db.wait_for("select count(*) from supervisor.job", 0, PATIENCE_S)
        result.get(timeout=PATIENCE_S)
        assert len(sent) == tasks + 1
