"""The few jobs on which the cases act, one in each state. Cases name them as $running, $dead and so on."""

from bench.tools.ageing import Size
from supervisor import enqueue
from supervisor.workflows.queries.steps import StepNote, StoredStep, Wait
from tests.support.gates import check_gates
from tests.support.queue import Holder, store_steps_sync

SIZE = Size(days=40, done=4_000, dead=1_000, waiting=8_000, keys=1_000, queues=2, schedules=1_000)
"""Each table that grows, and each way to wait, has at least 1,000 rows."""

_OTHERS = """
select setval('supervisor.job_id_seq', 1000000), setval('supervisor.outbox_id_seq', 1000000);
select supervisor.declare_follow_ups('{"saga": {"parameter": "ended", "job": {"kind": "undo", "queue": "other"}}}');
select supervisor.add_schedule('daily', 'k', '0 0 * * *');
select supervisor.set_queue('limited', max_running => 5, rate_limit => 1000, rate_period => '1 s');
update supervisor.queue set counted = true;
select supervisor.signal('sent');
select supervisor.publish('topic', '{}', 'key');
select supervisor.lead_parts(1, 'relay', 'host', 1, '1', 'broker', 'leading', false, '{}', 3600);
"""


def cast(db):
    """Add the jobs, and return their ids by name."""
    worker = Holder(db)
    conn, ids = worker.conn, {"session": worker.session, "unknown": 999_999}
    conn.execute(_OTHERS)

    def add(name, kind="k", **options):
        ids[name] = enqueue(conn, kind, tags=["cast"], **options).id
        check_gates(db)

    def start(name, kind="k", **options):
        add(name, kind, **options)
        [run] = worker.claim().jobs
        assert run.id == ids[name]
        if kind == "saga":
            step = StoredStep("charge", 1, 1, "step", "done", "1", 0, "1 - - ", 2)
            assert store_steps_sync(conn, db.schema, worker.session, [StepNote(run.id, run.token, step)])
        return run

    worker.ack(start("done"))
    ids["old"] = ids["done"]  # until there are older ones
    worker.settle(start("dead", "saga", max_attempts=1, ordering_key="held", on_dead="hold"), "failed", error="Error")
    ids["when_dead"] = ids["dead"] + 1
    worker.wait(start("waiting", "saga"), Wait("go", 1, 3, "signal", None, "go"))
    worker.wait(start("receiving"), Wait("topic", 1, 1, "message", None))
    gathering = start("gathering", "saga", unique_key="gathering")
    start("member", headers={"supervisor-parent-job": str(gathering.id)})
    worker.wait(gathering, Wait("all", 1, 3, "jobs", None), [ids["member"]])
    keys = {"ordering_key": "o", "concurrency_key": "c", "concurrency_limit": 1, "fair_key": "f"}
    keys |= {"rate_key": "r", "rate_limit": 1000, "rate_period": 1}
    start("running", "saga", **keys)
    add("gated", **keys)
    add("child", after=[ids["running"]], after_failed="cancel")
    add("queued", unique_key="u", unique_for=3600, start_within=3600, finish_within=3600)
    add("plain")
    add("limited", queue="limited")
    conn.execute("select supervisor.discover()")
    [(ids["part"], ids["event"])] = db.rows("select part, id from supervisor.outbox")
    return ids
