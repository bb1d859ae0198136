"""The supervisor says which limit keeps batches small."""

from supervisor.queues import set_queue
from tests.process.apart import DEADLINE_S, start


def test_limits_of_a_handler_and_of_its_queue_are_reported_once_if_they_are_below_the_batch_size(db, service):
    supervisor = start(service, handlers="tests.process.warm_handlers")

    set_queue(db.connect(), "default", max_running=8, max_per_worker=2)

    supervisor.wait_event("batch.limited", DEADLINE_S, count=2)
    supervisor.stop()
    assert sorted((line["kind"], line["reason"].partition(": ")[2]) for line in supervisor.events("batch.limited")) == [
        ("w.embed", "the queue default has max_per_worker=2"),
        ("w.upload", "its concurrency_limit is 1 for each key"),
    ]
