"""Failures by what went wrong: which errors are alike, which jobs are counted, and how all jobs of one are retried."""

from datetime import UTC, datetime, timedelta

import pytest

from supervisor import cancel_jobs, retry_jobs
from supervisor.core.db import statements
from supervisor.core.db.queries.failures import Failure, failures, without_numbers
from supervisor.errors import InvalidJob
from supervisor.service.parent.reporting.database_metrics import failure_gauges
from tests.support.database import Database
from tests.support.failed_jobs import fail
from tests.support.jobs import enqueue
from tests.support.queue import Holder, pruning

OURS = '  File "/srv/app/handlers/shop.py", line {}, in charge\n    client.post(url)'
LIBRARY = '  File "/venv/lib/python3.12/site-packages/httpx/_api.py", line {}, in post\n    raise error'
TEXT = "ConnectError: {}\n  class: httpx.ConnectError\nTraceback (most recent call last):\n" + OURS + "\n" + LIBRARY


def error(message: str, line: int = 7) -> str:
    return TEXT.format(message, line, line)


def read(db: Database) -> dict[str, Failure]:
    return {one.text: one for one in failures(db.connect(), db.schema, limit=100)}


def test_failures_are_grouped_by_type_location_and_message_without_numbers(db: Database) -> None:
    def of(text: str) -> tuple[str, ...]:
        [row] = db.rows("select failure, type, message, place from supervisor.failure_of(%s)", [text])
        return row

    first = of(error("https://10.0.0.7:443/orders/81 is away"))
    assert first[1:] == ("ConnectError", "https://#/orders/# is away", "handlers/shop.py charge")
    assert of(error("https://10.0.0.12:443/orders/a7f3 is away", line=12)) == first
    others = {
        of(error("https://10.0.0.7:443/orders/81 is back"))[0],
        of(error("https://10.0.0.7:443/orders/81 is away").replace("charge", "refund"))[0],
        of(error("https://10.0.0.7:443/orders/81 is away").replace("ConnectError", "ReadError"))[0],
    }
    assert len({first[0], *others}) == 4
    assert of("timeout: still running after 30 s (the job's timeout)")[1:3] == (
        "timeout", "still running after # s (the job's timeout)",
    )  # fmt: skip
    assert of("S3Error")[1:] == ("S3Error", "", "")
    assert of("its worker died: exit code 9")[1:] == ("", "its worker died: exit code #", "")
    assert of("")[1:] == ("", "", "")


@pytest.mark.parametrize(
    ("text", "grouped"),
    [
        ("ApiError: HTTP 503 for order 404", "ApiError: HTTP 503 for order #"),
        ("HTTPError: 402 Client Error: for /invoices/81", "HTTPError: 402 Client Error: for /invoices/#"),
        (
            "HTTPStatusError: Server error '503 Unavailable' for 7",
            "HTTPStatusError: Server error '503 Unavailable' for #",
        ),
        ("Failed: 12 calls, status_code=429", "Failed: # calls, status_code=429"),
        ("S3Error: HTTP/1.1 500", "S3Error: HTTP/# 500"),
        ("KeyError: 404", "KeyError: #"),
        ("ValueError: order 503 has the code 5031", "ValueError: order # has the code #"),
    ],
)
def test_an_http_status_is_the_only_number_that_separates_failures(db: Database, text: str, grouped: str) -> None:
    assert db.value("select type || ': ' || message from supervisor.failure_of(%s)", [text]) == grouped
    assert without_numbers(text) == grouped


def test_the_migration_separates_the_http_statuses_of_dead_jobs(db: Database) -> None:
    for text in ("ApiError: HTTP 503 for order 7", "ApiError: HTTP 402 for order 8", "ValueError: order 503"):
        fail(db, text, dead=True)
    stored = "select job_id, failure, message from supervisor.failed_job order by 1"
    wanted = db.rows(stored)
    db.execute("update supervisor.failed_job set failure = 'old', message = 'HTTP # for order #' where job_id < 3")
    [script] = [text for name, text in statements.scripts("schema/migrations") if name.endswith("_submissions")]

    db.execute(
        script[script.index("update {schema}") : script.index("create index conc")].replace("{schema}", db.schema)
    )

    assert db.rows(stored) == wanted


def test_each_job_counts_for_its_last_error_until_it_is_gone(db: Database) -> None:
    conn = db.connect()
    dead = fail(db, error("order 1 is odd"), dead=True, jobs=3)
    waiting = fail(db, error("order 2 is odd"), dead=False, jobs=2)
    fail(db, "ValueError: no", dead=True)
    enqueue(db, "fine", delay=3600)
    found = read(db)
    odd = found["ConnectError: order # is odd"]
    assert (odd.dead, odd.retried, odd.last_hour, odd.hour_before, odd.trend) == (3, 2, 5, 0, "rising")
    assert (odd.kind, odd.job_id, odd.failures) == ("k", waiting[1], 2)
    assert (found["ValueError: no"].dead, found["ValueError: no"].retried) == (1, 0)

    # Another error counts instead of the earlier one, and a cancelled job has none.
    db.execute("update supervisor.job set run_at = now() where id = %s", [waiting[0]])
    holder = Holder(db)
    [again] = holder.claim(1).jobs
    holder.settle(again, "failed", error="ValueError: no")
    cancel_jobs(conn, waiting[1])
    found = read(db)
    assert (found["ConnectError: order # is odd"].dead, found["ConnectError: order # is odd"].retried) == (3, 0)
    assert (found["ValueError: no"].dead, found["ValueError: no"].retried) == (1, 1)

    # All jobs of one failure, and no others.
    assert retry_jobs(conn, failure=odd.id, dry_run=True) == (3, 0)
    assert retry_jobs(conn, failure=odd.id, kind="other") == (0, 0)
    assert retry_jobs(conn, failure=odd.id) == (3, 0)
    assert {row[0] for row in db.rows("select id from supervisor.job where id = any(%s)", [dead])} == set(dead)
    assert read(db)["ConnectError: order # is odd"][8:10] == (0, 3)
    assert db.value("select count(*)::int from supervisor.dead_letter where status = 'dead'") == 1

    # They leave with the dead letter, or a week after the last failure.
    db.execute("update supervisor.failed_job set at = at - interval '8 days' where not dead")
    db.execute(pruning(dead_days=0, limit=1000))
    assert read(db) == {}
    assert db.value("select count(*)::int from supervisor.failed_job") == 0


def test_bad_ids_are_refused(db: Database) -> None:
    for bad in ("", "3a3b0ba566e", "3A3B0BA566EB", 7):
        with pytest.raises(InvalidJob, match="failure"):
            retry_jobs(db.connect(), failure=bad)
    with pytest.raises(InvalidJob, match="cancelled"):
        retry_jobs(db.connect(), failure="3a3b0ba566eb", status="cancelled")


def test_metrics_name_a_bounded_number_of_classes(db: Database) -> None:
    now = datetime.now(UTC)
    many = [Failure(f"{n:012x}", f"Error{n}", "", "", "k", n, now, now, 2, 1, 3, 0, 500) for n in range(500)]
    values = failure_gauges(many, now)
    assert len(values["failed_jobs"]) == 2 * 21
    assert sum(values["failed_jobs"].values()) == 1500
    assert values["failures"] == {("new",): 500, ("recent",): 0, ("past",): 0}


@pytest.mark.parametrize("dead", [True, False])
def test_the_latest_failures_lead_the_list_if_there_are_too_many_to_read(
    db: Database, monkeypatch: pytest.MonkeyPatch, dead: bool
) -> None:
    monkeypatch.setattr("supervisor.core.db.queries.failures._MAX_DISTINCT_FAILURES", 3)
    for letter in "abcdefghijkl":
        fail(db, f"ValueError: {letter}", dead=dead)
        db.execute("update supervisor.job set run_at = now() + interval '1 day'")
    assert [one.message for one in failures(db.connect(), db.schema, limit=3)] == ["l", "k", "j"]


def test_a_long_error_keeps_its_start_and_its_end_in_the_list_of_attempts(db: Database) -> None:
    text = error("x" * 6000)
    [job] = fail(db, text, dead=True)
    [(stored,)] = db.rows("select errors -> 0 ->> 'error' from supervisor.jobs where id = %s", [job])
    assert stored == f"{text[:1000]}\n[... {len(text) - 2000} characters left out ...]\n{text[-1000:]}"


@pytest.mark.parametrize(("jobs", "quiet_min", "trend"), [(500, 0, "rising"), (500, 3, "falling"), (6, 3, "rising")])
def test_a_failure_that_has_stopped_is_not_rising(jobs: int, quiet_min: int, trend: str) -> None:
    last = datetime.now(UTC) - timedelta(minutes=quiet_min)
    assert Failure("", "", "", "", "k", 1, last - timedelta(minutes=30), last, jobs, 0, jobs, 0, 1).trend == trend
