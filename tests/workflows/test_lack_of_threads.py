"""If a branch gets no thread, the attempt fails. The workflow must not take that for the branch's outcome."""

import threading

import pytest

from supervisor import SyncJob
from tests.db.shared import shares_db
from tests.workflows.stage import db, shared_dbs, stage  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


@pytest.mark.parametrize("limit", [None, 1])
@pytest.mark.parametrize("caught_by", ["wait_all", "except"])
def test_a_workflow_cannot_act_on_the_lack_of_a_thread(stage, monkeypatch, caught_by, limit):
    start, started = threading.Thread.start, []

    def start_all_but_the_second(thread):
        if thread.name == "parcel":
            started.append(thread)
            if len(started) == 2:
                raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_all_but_the_second)

    def order(job: SyncJob):
        def ship(parcel):
            job.step("ship", stage.do, parcel)

        def ship_all():
            job.wait_all([job.spawn("parcel", ship, parcel, limit=limit) for parcel in "abc"])

        try:
            [error] = job.wait_all([job.spawn("all", ship_all)], return_exceptions=caught_by == "wait_all")
        except Exception as raised:
            error = raised
        if error is not None:
            job.step("refund", stage.do, "refund")

    assert sorted(stage.play(order).done()) == ["a", "b", "c"]
    assert stage.events == ["failed", "done"]
