"""A compensation can ask for its child job, and an interrupted child that nothing has reversed is named as in doubt."""

import asyncio
from dataclasses import dataclass

import pytest
from cryptography.fernet import Fernet

from supervisor import (
    Cancel,
    ChildJob,
    Job,
    Retry,
    Snooze,
    SyncJob,
    answer_step,
    cancel_jobs,
    delete_jobs,
    enqueue,
    handler,
    retry_jobs,
    workflow,
)
from supervisor.core.control.job_commands import RetryJobs
from supervisor.core.runtime import encryption
from supervisor.testing import drain
from tests.dashboard.conftest import dashboard  # noqa: F401
from tests.features.failure_handlers.previews import effects
from tests.features.failure_handlers.sagas import charge
from tests.support.checked_application import shop  # noqa: F401
from tests.support.cli import cli  # noqa: F401
from tests.support.registry import own_registry  # noqa: F401

# ruff: noqa: F811 - the fixtures

ERRORS = {"raised": Cancel("no"), "backoff": Retry(after=600), "snoozed": Snooze(600), "joined": Cancel("no")}


class Site:
    """A waiting saga with a child job for each of *fates*, one that never starts, and one that compensates itself."""

    def __init__(self, db, remove, *fates):
        self.conn, self.keys, self.ids, self.refunds = db.connect(), {}, {}, []

        @handler("bucket", unique_key="{fate}")
        async def bucket(job: Job, fate: str) -> str:
            self.keys[fate], self.ids[fate] = job.step_key("create"), job.id
            if fate in ERRORS:
                raise ERRORS[fate]
            if fate == "timeout":
                await asyncio.Event().wait()
            return fate

        def refund(payment: str) -> None:
            self.refunds.append(payment)

        @workflow("domain", compensate={"charge": refund})
        def domain(job: SyncJob) -> None:
            job.step("charge", charge)
            job.wait_for("never")

        hasty = bucket.at(timeout=0.05, max_attempts=1)

        @workflow("site", compensate={"charge": refund, "parts": remove})
        def site(job: SyncJob) -> None:
            job.step("charge", charge)
            buckets = [(hasty if fate == "timeout" else bucket).new_job(fate) for fate in fates]
            job.gather("parts", [*buckets, bucket.at(in_=3600).new_job("unstarted"), domain.new_job()])

        self.id = site.enqueue(self.conn).id
        bucket.enqueue(self.conn, "joined")
        drain(self.conn)

    def cancel(self, command=cancel_jobs):
        command(self.conn, self.id)
        return drain(self.conn)[-1]


@pytest.mark.parametrize("way", ["cancelled", "deleted", "encrypted"])
def test_a_compensation_gets_the_arguments_and_keys_of_each_child_that_has_started(db, way, monkeypatch):
    if way == "encrypted":
        monkeypatch.setattr(encryption, "_keyring", encryption.Keyring(Fernet.generate_key().decode()))
        monkeypatch.setattr(encryption, "_is_read", True)
    calls, failed = [], ["raised", "backoff", "snoozed", "timeout"]

    def remove(child: ChildJob, name: str | None) -> None:
        calls.append((name, child.payload["fate"], child.step_key("create")))

    site = Site(db, remove, *failed, "done", "joined")
    db.execute("delete from supervisor.history")
    db.execute("update supervisor.job set claims = 1 where claims = 0")  # prefetched and released
    assert site.cancel(delete_jobs if way == "deleted" else cancel_jobs).status == "done"
    assert calls == [*((None, fate, site.keys[fate]) for fate in reversed(failed)), ("done", "done", site.keys["done"])]
    assert ("parts", "in_doubt") not in effects(db, RetryJobs(), [site.id])


@pytest.mark.parametrize("answer", [{"again": True}, {"value": "found"}])
def test_a_person_decides_last_if_the_compensation_needs_a_result(db, answer):
    calls = []

    async def remove(name: str, *, child: ChildJob) -> None:
        calls.append(name)

    site = Site(db, remove, "done", "raised", "timeout")
    assert (site.cancel().reason, calls, len(site.refunds)) == ("in_doubt", ["done"], 2)
    assert effects(db, RetryJobs(), [site.id])["parts", "in_doubt"] == 1
    asking = db.value("select id from supervisor.dead_letter where reason = 'in_doubt'")
    answer_step(site.conn, asking, f"result of parts (child job {site.ids['timeout']})", **answer)
    assert drain(site.conn)[-1].status == "done"
    assert calls == (["done", "found"] if "value" in answer else ["done"])
    assert ("parts", "in_doubt") not in effects(db, RetryJobs(), [site.id])


def test_other_compensations_ask_about_an_interrupted_child_and_every_front_end_says_so(db, cli, dashboard):
    calls = []

    def remove(name: str | None) -> None:
        calls.append(name)

    site = Site(db, remove, "done", "raised", "backoff")
    child, show = site.ids["backoff"], ("jobs", "show", str(site.id))
    shown = " ".join(cli(*show, COLUMNS="200").out.split())
    assert "3 of 5 child jobs are unfinished" in shown
    assert (
        f"{site.ids['raised']} dead" in shown.partition("Jobs that it caused: 1 dead, 1 waiting, 2 queued, 1 done")[2]
    )
    compensation = site.cancel()
    assert (compensation.reason, calls, len(site.refunds)) == ("in_doubt", ["done"], 2)
    assert next(iter(effects(db, RetryJobs(), [site.id]).items())) == (("parts", "in_doubt"), 1)
    page = dashboard()
    for text in (cli(*show, COLUMNS="200").out, page.get(f"/jobs/{site.id}").text):
        assert f"child job {child} (bucket)" in text
        assert "child in doubt" in text
    assert "In doubt" in page.get(f"/jobs/{child}").text

    answer_step(site.conn, compensation.id, f"result of parts (child job {child})", "found")
    assert (drain(site.conn)[-1].status, calls) == ("done", ["done", "found"])
    assert ("parts", "in_doubt") not in effects(db, RetryJobs(), [site.id])


@pytest.mark.parametrize("then", ["retry", "unique_key"])
def test_the_next_run_waits_for_a_grandchild_that_is_cancelled_in_the_middle_of_its_effect(db, service, then):
    conn = db.connect()
    db.execute("create table effect (id serial, what text, key text)")
    account = enqueue(conn, "account", unique_key="c7").id
    service(handlers="tests.features.failure_handlers.bucket_handlers", processes=1, retry_base_s=0.05)
    db.wait_for("select count(*) from effect", 1, 60)
    with conn.transaction():
        cancel_jobs(conn, account)
        if then == "retry":
            retry_jobs(conn, account, from_start=True)
        else:
            enqueue(conn, "account", unique_key="c7")
    db.wait_for("select count(*) from supervisor.job", 0, 90)
    calls, keys = zip(*db.rows("select what, key from effect order by id"), strict=True)
    assert calls == ("create logs", "remove logs", "create logs")
    assert keys[0] == keys[1] != keys[2]


@dataclass
class Disk:
    id: str


@dataclass
class Address:
    id: str


@pytest.mark.parametrize("gather_is", ["finished", "open"])
def test_a_union_gets_the_type_that_the_child_declares(db, gather_is):
    conn, removed = db.connect(), []

    @handler("address")
    def address() -> Address:
        return Address("a")

    @handler("untyped")
    def untyped() -> dict[str, str]:
        return {"id": "u"}

    def remove(part: Disk | Address | None) -> None:
        removed.append(part)

    @workflow("server", compensate={"parts": remove})
    def server(job: SyncJob) -> None:
        later = [address.at(in_=3600).new_job()] * (gather_is == "open")
        job.gather("parts", [address.new_job(), untyped.new_job(), *later])
        job.wait_for("never")

    root = server.enqueue(conn)
    drain(conn)
    db.execute("delete from supervisor.history")
    cancel_jobs(conn, root)
    drain(conn)
    assert removed == [Disk("u"), Address("a")]


def test_a_test_fails_if_the_compensation_of_a_step_requires_a_child(db):
    def refund(payment: str, child: ChildJob) -> None: ...

    @workflow("order", compensate={"charge": refund})
    def order(job: SyncJob) -> None:
        job.step("charge", charge)

    order.enqueue(conn := db.connect())
    assert "annotate 'child' as `ChildJob | None`" in drain(conn)[0].error


def test_a_nested_failure_gives_its_advice_once(db):
    @workflow("level")
    def level(job: SyncJob, depth: int) -> None:
        if not depth:
            raise Cancel("broken")
        job.gather("below", [level.new_job(depth - 1)])

    level.enqueue(conn := db.connect(), 3)
    error = drain(conn)[-1].error
    assert (error.count("jobs of step"), error.count("Retry "), "Retry this job." in error) == (3, 1, True)


OPEN_GATHER = """
from supervisor import SyncJob, workflow

@workflow("part")
def part(job: SyncJob, waits: bool) -> {}:
    return job.wait_for("never") if waits else "disk"

@workflow("server")
def server(job: SyncJob) -> None:
    job.gather("parts", [part.new_job(False), part.new_job(True)])
"""


def test_check_warns_about_a_result_that_an_open_gather_could_not_read(db, shop):
    exec(OPEN_GATHER.format("str"), names := {"__name__": "shop"})
    root = names["server"].enqueue(conn := db.connect()).id
    drain(conn)
    for annotation, expected in (("str | int", []), ("int", [("warning", "child_result", [root])])):
        shop.write(OPEN_GATHER.format(annotation))
        assert [(one["level"], one["check"], one["examples"]) for one in shop.found(code=0)["findings"]] == expected
