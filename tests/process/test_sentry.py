"""Sentry gets one event for each failed attempt, and nothing else, from a worker that runs many jobs at once."""

import json
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from supervisor.core.runtime.encryption import Keyring
from tests.support.database import Database
from tests.support.jobs import enqueue, enqueue_all
from tests.support.service import Service

ENDS = ("retry", "snooze", "cancel", "error")
KEY = "A" * 43 + "="


def test_each_failed_attempt_is_one_event_with_its_job(
    db: Database, service: Callable[..., Service], tmp_path: Path
) -> None:
    events = tmp_path / "events"
    one = service(processes=1, handlers="tests.process.sentry_handlers", env={"SENTRY_EVENTS": str(events)})
    parked = f"select count(*)::int from {db.schema}.job where run_at > now() + interval '1 minute'"
    called = enqueue(db, "y.batch", {"how": "all"}, count=3)  # first, because a backlog of other kinds may split it
    db.wait_for(parked, 3)
    jobs = {
        (kind, how): enqueue(db, kind, {"how": how}, queue="mail")[0] for how in ENDS for kind in ("y.async", "y.plain")
    }
    [late] = enqueue(db, "y.late")
    [unfit] = enqueue(db, "y.plain", {"how": None})
    _, one_of_them = enqueue_all(db, [{"kind": "y.batch", "payload": {"how": how}} for how in ("well", "one")])
    db.wait_for(parked, 7 + 3)
    db.wait_for(f"select count(*)::int from {db.schema}.dead_letter", 4)
    assert one.stop() == 0
    assert one.events("handlers.not_shared") == []

    told = [json.loads(line) for line in events.read_text().splitlines()]
    by_job = Counter(event["contexts"]["job"]["id"] for event in told)
    assert sum(by_job.pop(job_id, 0) for job_id in called) == 1, "one error for all is one event"
    told = [event for event in told if event["contexts"]["job"]["id"] in by_job]
    assert by_job == {
        jobs["y.async", "error"]: 1,
        jobs["y.async", "cancel"]: 1,
        jobs["y.plain", "error"]: 2,  # it has two attempts
        jobs["y.plain", "cancel"]: 1,
        late: 1,
        unfit: 1,
        one_of_them: 1,
    }
    for event in told:
        job, error = event["contexts"]["job"], event["exception"]["values"][-1]
        tags = {"job.id": str(job["id"]), "job.kind": job["kind"], "job.queue": job["queue"]}
        assert event["tags"].items() >= tags.items()
        assert event["transaction"] == job["kind"]
        assert error["mechanism"]["handled"] is False
        if job["id"] == late:
            assert error["type"] == "TimeoutError"
        elif job["id"] == unfit:
            assert error["type"] == "PayloadInvalid"
        elif job["id"] == one_of_them:
            assert (error["type"], error["value"]) == ("LookupError", "one")
        else:  # nothing of the jobs beside it
            how = {"ValueError": "error", "Cancel": "cancel"}[error["type"]]
            assert event["tags"]["seen"] == str(job["id"])
            assert [crumb["message"] for crumb in event["breadcrumbs"]["values"]] == [f"about to {how}"]


@pytest.mark.parametrize("encrypted", [True, False])
def test_variables_reach_sentry_only_from_the_frames_of_handlers_and_never_with_encryption(
    db: Database, service: Callable[..., Service], tmp_path: Path, encrypted: bool
) -> None:
    events = tmp_path / "events"
    keys = {"SUPERVISOR_PAYLOAD_KEYS": KEY} if encrypted else {}
    one = service(processes=1, handlers="tests.process.sentry_handlers", env={"SENTRY_EVENTS": str(events), **keys})
    for payload in ({"card": "4711-card"}, {"card": "x", "times": "4711-card"}):
        enqueue(db, "y.secret", json.loads(Keyring(KEY).seal(json.dumps(payload))) if encrypted else payload)
    db.wait_for(f"select count(*)::int from {db.schema}.dead_letter", 2)
    assert one.stop() == 0

    told = [json.loads(line) for line in events.read_text().splitlines()]
    assert len(told) == 3, "the message, the error, and the payload that does not fit"
    stacks = [one for event in told for one in (event.get("exception") or event["threads"])["values"]]
    frames = [frame for one in stacks for frame in one["stacktrace"]["frames"]]
    with_secret = {frame["module"] for frame in frames if "4711-card" in json.dumps(frame)}
    assert with_secret == (set() if encrypted else {"tests.process.sentry_handlers"})
    assert ("4711-card" in events.read_text()) is not encrypted


def test_each_run_is_a_span_in_the_trace_of_its_producer_or_in_its_own(
    db: Database, service: Callable[..., Service], tmp_path: Path
) -> None:
    events = tmp_path / "events"
    one = service(processes=1, handlers="tests.process.sentry_handlers", env={"SENTRY_EVENTS": str(events)})
    enqueue(db, "y.producer", count=2)
    db.wait_for(f"select count(*)::int from {db.schema}.job where run_at > now() + interval '1 minute'", 4)
    assert one.stop() == 0

    spans = [json.loads(line) for line in events.with_suffix(".spans").read_text().splitlines()]
    traces = {span["trace_id"]: span["span_id"] for span in spans if span["name"] == "y.producer"}
    assert len(traces) == 2
    for trace, parent in traces.items():
        children = [span for span in spans if span["trace_id"] == trace and span.get("parent_span_id") == parent]
        assert {span["name"]: span["status"] == "ok" for span in children} == {"y.async": False, "y.plain": True}
    told = [json.loads(line) for line in events.read_text().splitlines()]
    assert sorted(event["contexts"]["trace"]["trace_id"] for event in told) == sorted(traces)


def test_the_threads_of_a_handler_run(db: Database, service: Callable[..., Service], tmp_path: Path) -> None:
    service(processes=1, handlers="tests.process.sentry_handlers", env={"SENTRY_EVENTS": str(tmp_path / "events")})
    enqueue(db, "y.threads")
    db.wait_for(f"select max(value::text)::jsonb from {db.schema}.result", ["target", "subclass", "step"])
