"""Each way to enqueue a job whose keys come from templates."""

import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from cryptography.fernet import Fernet

from supervisor import NewJob, enqueue, enqueue_batch, enqueue_many
from supervisor.core.runtime import encryption
from supervisor.schedules import add_schedule, run_schedule
from tests.support.declarations import USUAL
from tests.support.queue import Conn

IN_SQL = [
    "enqueue('keys.sync', %s::jsonb)",
    "enqueue('keys.sync', %s::jsonb, queue => 'q', priority => 1, max_attempts => 2, max_crashes => 3)",
    f"enqueue_many(jsonb_build_array(jsonb_build_object('kind', 'keys.sync', 'payload', %s::jsonb)"
    f" || '{json.dumps(USUAL)}'))",
    "enqueue_batch('[]', jsonb_build_object('kind', 'keys.sync', 'payload', %s::jsonb))",
]
PAYLOADS: list[dict[str, Any]] = [{"account": 1}, {"account": "{region}", "region": "us"}, {"account": 1}]


@pytest.fixture(params=["plain", "encrypted"])
def stored_as(request: pytest.FixtureRequest) -> Iterator[None]:
    encryption.use(Fernet.generate_key().decode() if request.param == "encrypted" else None)
    yield
    encryption.use(None)


def scheduled(conn: Conn, kind: Any, payload: dict[str, Any]) -> None:
    add_schedule(conn, "one", kind, payload, cron="@daily")
    run_schedule(conn, "one")


IN_PYTHON: dict[str, Callable[[Conn, Any, dict[str, Any]], object]] = {
    "handler": lambda conn, sync, payload: sync.enqueue(conn, **payload),
    "handler, many": lambda conn, sync, payload: sync.enqueue_many(conn, [payload]),
    "new_job": lambda conn, sync, payload: enqueue_many(conn, [sync.new_job(**payload)]),
    "name": lambda conn, sync, payload: enqueue(conn, sync.kind, payload),
    "name, with all four": lambda conn, sync, payload: enqueue(conn, sync.kind, payload, **USUAL),
    "name, many": lambda conn, sync, payload: enqueue_many(conn, [NewJob(sync.kind, payload, **USUAL)]),
    "name, last of a batch": lambda conn, sync, payload: enqueue_batch(conn, [], NewJob(sync.kind, payload)),
    "schedule": scheduled,
    "schedule by name": lambda conn, sync, payload: scheduled(conn, sync.kind, payload),
}
