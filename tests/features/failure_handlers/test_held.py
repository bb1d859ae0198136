"""A workflow that the deployed code cannot continue is dead, but its compensations wait for a person."""

import pytest
from cryptography.fernet import Fernet

from supervisor import (
    Cancel,
    Ended,
    NewJob,
    Reject,
    SyncJob,
    cancel_jobs,
    compensate_jobs,
    correct_job,
    delete_jobs,
    get_job,
    handler,
    list_jobs,
    retry_jobs,
    send,
    send_or_start,
    signal,
    workflow,
)
from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.control import consequences
from supervisor.core.control.job_commands import CancelJobs, CompensateJobs, DeleteJobs
from supervisor.core.model.handler import _registry
from supervisor.core.runtime import encryption
from supervisor.errors import JobsFailed, MessageRefused
from tests.db.shared import shares_db
from tests.workflows.stage import DAY, db, key, shared_dbs, stage  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


class Shop:
    """A saga whose code can be replaced, as by a deploy."""

    def __init__(self, stage, kind="order", **options):
        self.stage, self.kind, self.options = stage, kind, options
        self.deploy(self.original)

    def charge(self, order: int) -> int:
        self.stage.do("charge", order)
        return order

    def refund(self, payment: int) -> None:
        self.stage.do("refund", payment)

    def original(self, job: SyncJob, order: int):
        job.step("charge", self.charge, order)
        job.wait_for(f"approval:{order}")
        job.step("ship", self.stage.do, "ship", order)

    def deploy(self, function):
        for kind in (self.kind, f"{self.kind}.compensate"):
            _registry.pop(kind, None)

        def fulfil(job: SyncJob, order: int):
            function(job, order)

        options = {"max_attempts": 2, "compensate": {"charge": self.refund}, **self.options}
        self.workflow = workflow(self.kind, **options)(fulfil)

    def start(self, order=1, **options):
        self.stage.id = self.workflow.at(**options).enqueue(self.stage.conn, order=order).id
        self.stage.go()
        return self.stage.id

    def break_it(self, change=None, order=1):
        self.deploy(lambda job, order: (change or with_new_step)(self, job, order))
        self.stage.signal(f"approval:{order}").finish()
        assert self.stage.status == "dead"

    def held(self):
        return compensate_jobs(self.stage.conn, compensation="held", dry_run=True)


def with_new_step(shop, job, order):
    job.step("charge", shop.charge, order)
    job.step("log", str)


def with_other_arguments(shop, job, order):
    job.step("charge", shop.charge, order + 1)


def with_other_type(shop, job, order):
    def charge(order: int) -> list[str]: ...

    job.step("charge", charge, order)


def with_other_signal(shop, job, order):
    job.step("charge", shop.charge, order)
    job.wait_for("approved")


def with_error_between_steps(shop, job, order):
    job.step("charge", shop.charge, order)["new field"]


def with_error_before_steps(shop, job, order):
    raise KeyError("new setting")


def with_error_after_uuid(shop, job, order):
    raise KeyError(job.uuid())


def with_refused_first_step(shop, job, order):
    def connect() -> Shop: ...

    job.step("connect", connect)


CHANGES = {
    with_error_after_uuid: "attempts",
    with_refused_first_step: "step",
    with_new_step: "step",
    with_other_arguments: "step",
    with_other_type: "step",
    with_other_signal: "step",
    with_error_between_steps: "attempts",
    with_error_before_steps: "attempts",
}


@pytest.fixture
def shop(stage):
    return Shop(stage)


@pytest.mark.parametrize("change", CHANGES)
def test_an_incompatible_deploy_reverses_nothing_and_a_retry_after_the_rollback_ships(stage, shop, change):
    shop.start()
    shop.break_it(change)
    stage.error(CHANGES[change])
    assert (stage.effects, shop.held()) == (["charge 1"], 1)
    shop.deploy(shop.original)
    assert retry_jobs(stage.conn, compensation="held").retried == 1
    assert stage.go().done() == ["charge 1", "ship 1"]
    assert stage.conn.execute("select count(*) from supervisor.jobs").fetchone() == (1,)
    for table in ("job_after", "gated", "key_hold"):
        assert stage.conn.execute(f"select count(*) from supervisor.{table}").fetchone() == (0,)


def test_an_async_workflow_that_fails_before_its_first_step_is_held_too(stage, shop):
    broken = []

    async def fulfil(job: SyncJob):
        if broken:
            raise KeyError("new setting")
        await job.step("charge", shop.charge, 1)
        await job.wait_for("approval")

    stage.start(fulfil, declare=workflow, compensate={"charge": shop.refund})
    broken.append(True)
    stage.signal("approval").finish().error("attempts")
    assert (stage.effects, shop.held()) == (["charge 1"], 1)


@pytest.mark.parametrize("reason", ["no_key", "unknown_kind"])
def test_a_begun_workflow_that_no_worker_accepts_is_held(stage, shop, reason):
    job_id = shop.start()

    stage.conn.execute(
        "select supervisor.move_jobs(array[%s::bigint], '{unknown}', '{no}', array[%s], null, null, null, -1, null)",
        [job_id, reason],
    )

    stage.go().error(reason)
    assert (stage.effects, shop.held()) == (["charge 1"], 1)


def test_arguments_that_no_longer_fit_are_no_reason_for_a_refund(stage, shop, key):
    shop.start()
    _registry.pop("order"), _registry.pop("order.compensate")

    @workflow("order", compensate={"charge": shop.refund})
    def fulfil(job: SyncJob, order: list[int]):
        job.step("charge", shop.charge, 1)

    stage.signal("approval:1").error("payload")
    assert (stage.effects, shop.held()) == (["charge 1"], 1)


@pytest.mark.parametrize("error", [ValueError("no stock"), Cancel("no stock")])
@pytest.mark.parametrize("in_step", [False, True])
def test_a_failure_after_the_recorded_steps_is_compensated_at_once(stage, shop, error, in_step):
    def fail():
        raise error

    def failing(shop, job, order):
        job.step("charge", shop.charge, order)
        job.wait_for(f"approval:{order}")
        job.step("ship", fail) if in_step else fail()

    shop.start()
    shop.break_it(failing)
    assert (stage.effects, shop.held()) == (["charge 1", "refund 1"], 0)


def test_cancel_before_the_recorded_steps_holds_the_compensation(stage, shop):
    def giving_up(shop, job, order):
        raise Cancel("withdrawn")

    shop.start()
    shop.break_it(giving_up)
    assert (stage.effects, shop.held()) == (["charge 1"], 1)


def test_a_person_can_ask_for_the_compensation_once(stage, shop):
    shop.start()
    shop.break_it()
    assert [compensate_jobs(stage.conn, stage.id) for _ in range(2)] == [1, 0]
    assert (stage.go().effects, shop.held()) == (["charge 1", "refund 1"], 0)
    shop.deploy(shop.original)
    assert stage.retry().done() == ["charge 1", "refund 1", "charge 1", "ship 1"]


def test_a_retry_with_the_wrong_code_is_held_again(stage, shop):
    shop.start()
    shop.break_it()
    stage.retry().error("step")
    assert (stage.effects, shop.held()) == (["charge 1"], 1)


@pytest.mark.parametrize("option", ["ordering_key", "unique_key"])
@pytest.mark.parametrize(("decision", "then"), [(retry_jobs, "ship 1"), (compensate_jobs, "refund 1")])
def test_the_next_job_of_a_key_waits_for_the_decision(stage, shop, option, decision, then):
    first = shop.start(**{option: "customer"})
    shop.break_it()
    shop.deploy(shop.original)
    shop.start(2, **{option: "customer"})
    assert stage.go(DAY).effects == ["charge 1"]
    decision(stage.conn, first)
    assert stage.go(DAY).effects == ["charge 1", then, "charge 2"]


@pytest.mark.parametrize("dismiss", [cancel_jobs, delete_jobs])
def test_a_retry_still_works_after_the_compensation_job_was_removed(stage, shop, dismiss):
    shop.start()
    shop.break_it()
    dismiss(stage.conn, [job.id for job in list_jobs(stage.conn, kind="order.compensate")])
    assert shop.held() == 0
    shop.deploy(shop.original)
    assert stage.retry().done() == ["charge 1", "ship 1"]


def test_deleting_the_workflow_refunds_nothing_and_frees_its_key(stage, shop):
    first = shop.start(ordering_key="customer")
    shop.break_it()
    shop.start(2, ordering_key="customer")
    shop.deploy(shop.original)
    delete_jobs(stage.conn, first)
    assert stage.go(DAY).effects == ["charge 1", "charge 2"]
    assert stage.conn.execute("select kind from supervisor.jobs").fetchall() == [("order",)]


def test_an_edit_that_is_taken_back_resumes_the_workflow(stage, shop):
    shop.start()
    correct_job(stage.conn, stage.id, {"order": 2})
    stage.signal("approval:1").error("step")
    correct_job(stage.conn, stage.id, {"order": 1}, retry=True)
    assert stage.go().done() == ["charge 1", "ship 1"]


def test_retention_keeps_the_workflow_until_the_decision(stage, shop):
    def is_kept():
        return stage.conn.execute("select supervisor.is_still_needed(%s)", [stage.id]).fetchone()[0]

    shop.start()
    shop.break_it()
    assert is_kept()
    compensate_jobs(stage.conn, stage.id)
    stage.go()
    assert not is_kept()


def test_a_child_job_that_diverges_does_not_refund_its_parent(stage, shop):
    parent = Shop(stage, "parent")
    parent.deploy(
        lambda job, order: (job.step("charge", shop.charge, 9), job.gather("all", [shop.workflow.new_job(1)]))
    )
    parent.start()
    shop.break_it()
    stage.error("jobs")
    assert (stage.effects, shop.held()) == (["charge 9", "charge 1"], 2)
    shop.deploy(shop.original)
    retry_jobs(stage.conn, compensation="held")
    assert stage.go().done() == ["charge 9", "charge 1", "ship 1"]


def test_child_jobs_go_on_until_the_compensation_is_asked_for(stage, shop):
    def with_child(job, order):
        job.step("charge", shop.charge, 9)
        branch = job.spawn("child", lambda: job.gather("all", [shop.workflow.new_job(1)]))
        job.wait_for("approval:9")
        job.wait_all([branch])

    parent = Shop(stage, "parent")
    parent.deploy(with_child)
    parent.start(9)
    parent.break_it(order=9)
    assert stage.effects == ["charge 9", "charge 1"]
    compensate_jobs(stage.conn, stage.id)
    assert sorted(stage.go().effects[2:]) == ["refund 1", "refund 9"]


@pytest.mark.parametrize("declare", [workflow, handler])
@pytest.mark.parametrize("decision", ["compensate", "retry"])
def test_when_dead_waits_for_a_decision_and_on_failure_alerts_at_once(stage, declare, decision):
    @handler("order.compensate")
    def clean_up(ended: Ended):
        stage.do("when_dead", ended.reason)

    @handler("alert")
    def alert(ended: Ended):
        stage.do("on_failure", ended.kind)

    saga = Shop(stage, "saga", on_failure=alert)
    saga.start()
    saga.break_it()
    assert (stage.effects, saga.held()) == (["charge 1", "on_failure saga"], 1)

    names = ["charge"]

    @declare("order", when_dead=clean_up, on_failure=alert)
    def fulfil(job: SyncJob):
        job.step(names[-1], str)
        job.wait_for("late")

    order = fulfil.enqueue(stage.conn).id
    stage.go()
    names.append("screen")
    signal(stage.conn, "late")
    assert stage.go().effects[2:] == ["on_failure order"]
    assert named(stage, CompensateJobs(), order) == [("order", None, "handler")]
    names.pop()
    (compensate_jobs if decision == "compensate" else retry_jobs)(stage.conn, order)
    assert stage.go().effects[3:] == ["when_dead step"] * (decision == "compensate")
    assert get_job(stage.conn, order).status == ("dead" if decision == "compensate" else "done")


def test_an_error_before_a_step_that_waits_for_its_next_attempt_is_held(stage, shop):
    def failing(job, order):
        job.step("charge", shop.charge, order)
        job.step("ship", int, "not now")

    shop.deploy(failing)
    shop.start()
    shop.break_it(with_error_between_steps)
    assert (stage.effects, shop.held()) == (["charge 1"], 1)


@pytest.mark.parametrize("is_rolled_back", [False, True])
def test_a_deadline_is_held_only_if_the_last_run_has_diverged(stage, is_rolled_back):
    def original(job, order):
        shop.original(job, order)
        job.wait_for("never")

    shop = Shop(stage, max_attempts=5, finish_within=DAY)
    shop.start()
    shop.deploy(lambda job, order: with_error_between_steps(shop, job, order))
    stage.signal("approval:1")
    if is_rolled_back:
        shop.deploy(original)
        stage.go(3600)
    stage.conn.execute("update supervisor.job set finish_by = now() where id = %s", [stage.id])
    stage.conn.execute("select supervisor.end_overdue(array[%s::bigint])", [stage.id])
    stage.go().error("deadline")
    assert (stage.effects[1:], shop.held()) == ((["ship 1", "refund 1"], 0) if is_rolled_back else ([], 1))


@pytest.mark.parametrize(("decision", "then"), [(retry_jobs, "ship 1"), (compensate_jobs, "refund 1")])
def test_the_next_job_of_a_unique_key_still_waits_after_premature_retries(stage, shop, decision, then):
    first = shop.start(unique_key="customer")
    shop.break_it()
    shop.start(2, unique_key="customer")
    for _ in range(2):
        retry_jobs(stage.conn, first)
        assert stage.go(DAY).effects == ["charge 1"]
    shop.deploy(shop.original)
    decision(stage.conn, first)
    assert stage.go(DAY).effects == ["charge 1", then, "charge 2"]


@pytest.mark.parametrize("error", [Reject, Cancel, ValueError])
def test_a_parent_that_turns_a_diverged_child_into_another_error_is_held(stage, shop, error):
    def catching(job, order):
        job.step("charge", shop.charge, 9)
        try:
            job.gather("all", [shop.workflow.new_job(1)])
        except JobsFailed as failed:
            raise error("no stock") from failed

    parent = Shop(stage, "parent")
    parent.deploy(catching)
    parent.start()
    shop.break_it()
    assert (stage.effects, shop.held()) == (["charge 9", "charge 1"], 2)
    shop.deploy(shop.original)
    retry_jobs(stage.conn, compensation="held")
    assert stage.go().done() == ["charge 9", "charge 1", "ship 1"]


def test_compensating_a_workflow_includes_its_held_descendants(stage, shop):
    middle, parent = Shop(stage, "middle", compensate=None), Shop(stage, "parent")
    middle.deploy(lambda job, order: job.gather("all", [shop.workflow.new_job(1)]))
    parent.deploy(
        lambda job, order: (job.step("charge", shop.charge, 9), job.gather("all", [middle.workflow.new_job(1)]))
    )
    parent.start()
    shop.break_it()
    found = PsycopgAdapter(stage.conn).run(consequences.preview("supervisor", CompensateJobs(), [stage.id])).found
    assert {(one.kind, one.effect) for one in found} == {("parent", "compensated"), ("order", "compensated")}
    assert compensate_jobs(stage.conn, stage.id) == 1
    assert (sorted(stage.go().effects[2:]), shop.held()) == (["refund 1", "refund 9"], 0)


@pytest.mark.parametrize("command", [retry_jobs, delete_jobs])
def test_a_workflow_still_waits_for_code_when_its_diverged_child_is_no_longer_dead(stage, shop, command):
    middle, parent = Shop(stage, "middle", compensate=None), Shop(stage, "parent")
    middle.deploy(lambda job, order: job.gather("all", [shop.workflow.new_job(1)]))
    children = [middle.workflow.new_job(1), shop.workflow.new_job(2)]
    parent.deploy(lambda job, order: (job.step("charge", shop.charge, 9), job.gather("all", children)))
    parent.start()
    shop.deploy(lambda job, order: with_new_step(shop, job, order))
    stage.signal("approval:1").go()
    shop.deploy(shop.original)
    assert command(stage.conn, [job.id for job in list_jobs(stage.conn, kind="order", status="dead")]) == (1, 0)
    stage.signal("approval:2").error("jobs")
    assert ("refund 9" in stage.effects, shop.held()) == (False, 1)


def row_count() -> None:
    return 1


def caught(job):
    try:
        job.step("book", row_count)
    except Exception as error:
        raise Reject("cannot be booked") from error


REFUSED = {
    "result": lambda job: job.step("book", row_count),
    "caught": caught,
    "lambda": lambda job: job.step("book", lambda: 1),
    "option": lambda job: job.sleep("rest", "long"),
    "children": lambda job: job.gather("all", [1]),
    "restart": lambda job: job.restart(unknown=1),
}


@pytest.mark.parametrize("refused", REFUSED)
def test_any_refusal_of_new_work_by_the_engine_holds_the_compensation(stage, shop, refused):
    shop.start()
    shop.break_it(lambda shop, job, order: (shop.original(job, order), REFUSED[refused](job)))
    stage.error("step")
    assert (stage.effects, shop.held()) == (["charge 1", "ship 1"], 1)


def test_a_workflow_whose_own_result_is_refused_is_held(stage, shop):
    def fulfil(job: SyncJob):
        job.step("charge", shop.charge, 1)
        return object()

    stage.play(fulfil, declare=workflow, compensate={"charge": shop.refund}).error("result")
    assert (stage.effects, shop.held()) == (["charge 1"], 1)


def test_a_child_job_whose_arguments_are_refused_does_not_refund_its_parent(stage, shop):
    child = NewJob("order", {"order": "seven"})
    shop.deploy(lambda job, order: (job.step("charge", shop.charge, order), job.gather("all", [child])))
    shop.start()
    stage.error("jobs")
    assert (stage.effects, shop.held()) == (["charge 1"], 1)


def test_a_workflow_whose_encryption_key_is_gone_is_held(stage, shop, key):
    shop.start()
    encryption.use(Fernet.generate_key().decode())
    stage.conn.execute("update supervisor.job set unknown_since = now() - interval '2 days'")
    stage.signal("approval:1").error("no_key")
    assert shop.held() == 1


@pytest.mark.parametrize("way", ["id", "key", "no compensation"])
def test_a_workflow_that_waits_for_other_code_accepts_messages(stage, way):
    shop = Shop(stage, **{"compensate": None} if way == "no compensation" else {})
    shop.start(unique_key="customer")
    shop.break_it()
    if way == "key":
        sent = send_or_start(stage.conn, shop.workflow.at(unique_key="customer").new_job(1), "wish", "cancel")
        assert (sent.id, sent.created) == (stage.id, False)
    else:
        send(stage.conn, stage.id, "wish", "cancel")
    shop.deploy(lambda job, order: (shop.original(job, order), job.step("obey", stage.do, job.receive("wish"))))
    assert stage.go().retry().done() == ["charge 1", "ship 1", "cancel"]


def test_a_compensated_workflow_refuses_messages(stage, shop):
    shop.start()
    shop.break_it()
    compensate_jobs(stage.conn, stage.id)
    with pytest.raises(MessageRefused):
        send(stage.conn, stage.id, "wish")


def named(stage, command, job_id):
    found = PsycopgAdapter(stage.conn).run(consequences.preview("supervisor", command, [job_id])).found
    return [(one.kind, one.step, one.effect) for one in found]


def test_deleting_the_compensation_that_a_child_waits_for_names_the_refund_of_its_parent(stage, shop):
    parent = Shop(stage, "parent")
    parent.deploy(
        lambda job, order: (job.step("charge", shop.charge, 9), job.gather("all", [shop.workflow.new_job(1)]))
    )
    parent.start()
    cancel_jobs(stage.conn, kind="order")
    [(compensation,)] = stage.conn.execute("select id from supervisor.job where kind = 'order.compensate'")
    cancel_jobs(stage.conn, compensation)
    assert retry_jobs(stage.conn, kind="order", status="cancelled").retried == 1
    assert stage.go().effects == ["charge 9", "charge 1"]
    assert named(stage, DeleteJobs(), compensation) == [("parent", "charge", "parent_compensated")]
    delete_jobs(stage.conn, compensation)
    assert stage.go().effects[2:] == ["refund 9"]


@pytest.mark.parametrize("after_failed", ["hold", "cancel", "run"])
@pytest.mark.parametrize(("command", "give"), [(CancelJobs, cancel_jobs), (DeleteJobs, delete_jobs)])
def test_a_preview_follows_the_prerequisites_of_child_jobs(stage, shop, command, give, after_failed):
    first = shop.workflow.at(in_=DAY).enqueue(stage.conn, order=1).id
    second = shop.workflow.at(after=[first], after_failed=after_failed).enqueue(stage.conn, order=2).id
    child = shop.workflow.at(after=[second], after_failed="cancel").new_job(3)
    parent = Shop(stage, "parent")
    parent.deploy(lambda job, order: (job.step("charge", shop.charge, 9), job.gather("all", [child])))
    parent.start()
    refunds = after_failed == "cancel" or (after_failed == "hold" and command is DeleteJobs)
    assert named(stage, command(), first) == [("parent", "charge", "parent_compensated")] * refunds
    give(stage.conn, first)
    assert ("refund 9" in stage.go().effects) == refunds


def test_a_compensation_does_not_wait_for_a_replaced_child_that_was_retried(stage, shop):
    parent, payments = Shop(stage, "parent"), iter((8, 9))

    def charge() -> int:
        return next(payments)

    def with_children(job, order):
        job.gather("first", [shop.workflow.new_job(7)])
        job.gather("all", [shop.workflow.new_job(job.step("charge", charge) * 10)])

    parent.deploy(with_children)
    parent.start()
    stage.signal("approval:7").go()
    cancel_jobs(stage.conn, stage.id)
    stage.go()
    retry_jobs(stage.conn, stage.id, dependent="repeat")
    stage.go()
    [replaced] = stage.conn.execute("select id from supervisor.dead_letter where kind = 'order'").fetchone()
    assert retry_jobs(stage.conn, replaced).retried == 1
    before = len(stage.go().effects)
    cancel_jobs(stage.conn, stage.id)
    assert sorted(stage.go().effects[before:]) == ["refund 7", "refund 9", "refund 90"]
