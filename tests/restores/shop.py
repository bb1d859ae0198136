"""An application with each way of causing an effect, and a provider that honours idempotency keys.

An effect is an action for a *subject*: an order, or one run of a schedule. It should happen under one key.
"""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from celery import Celery
from celery.beat import BeatLazyFunc
from celery.schedules import crontab, schedule

from supervisor import Cancel, Cron, Ended, Job, Reject, SyncJob, handler, workflow

START = datetime(2026, 3, 28, 22, tzinfo=UTC)  # three hours before Europe's clocks change
BEAT_PERIODS = {"beat:restores:hourly": timedelta(hours=1), "beat:restores:interval": timedelta(minutes=90)}


class Call(NamedTuple):
    action: str
    subject: str
    key: str


class Provider:
    """It and the clock are outside the database. *watch* is called just before and just after each effect."""

    def __init__(self) -> None:
        self.now = START
        self.calls: list[Call] = []
        self.dropped: list[Call] = []  # the calls that it has recognized by their keys
        self.watch: Callable[[], None] = lambda: None


provider = Provider()


def sort_of(made: Call) -> str | None:
    """The sort of job that the queue has created for this call. None if the application has enqueued the job."""
    if made.action.startswith("refund"):
        return "compensation"
    if made.action in ("apologize", "alert"):
        return "failure handler"
    if made.action in ("report", "bill", "audit"):
        return "scheduled run"
    return "child job" if made.subject.startswith("trip") or made.action.startswith("payout") else None


def call(job: Job, action: str, subject: str, business_key: bool = False) -> str:
    return _record(action, subject, f"{action} {subject}" if business_key else job.step_key(action))


def _record(action: str, subject: str, key: str) -> str:
    provider.watch()
    if (made := Call(action, subject, key)) not in provider.calls:
        provider.calls.append(made)
    else:
        provider.dropped.append(made)
    provider.watch()
    return action


def step(job: Job, action: str, subject: str, business_key: bool) -> str:
    return _record(action, subject, f"{action} {subject}" if business_key else job.step_key())


def run_of(schedule_name: str, tick: datetime) -> str:
    return f"{schedule_name}@{tick.astimezone(UTC).isoformat()}"


def _run_of_job(job: Job) -> str:
    return run_of(job.headers["schedule"], datetime.fromisoformat(job.headers["tick"]))


@handler("restores.pay")
def pay(job: Job, subject: str, business_key: bool) -> None:
    call(job, "pay", subject, business_key)


@handler("restores.invoice")
def invoice(job: Job, subject: str, business_key: bool) -> None:
    call(job, "invoice", subject, business_key)
    with job.transaction() as conn:
        pay.enqueue(conn, subject=subject, business_key=business_key)


@handler("restores.apologize")
def apologize(job: Job, ended: Ended) -> None:
    _follow_up(job, "apologize", ended)


@handler("restores.alert")
def alert(job: Job, ended: Ended) -> None:
    _follow_up(job, "alert", ended)


def _follow_up(job: Job, action: str, ended: Ended) -> None:
    if "subject" in ended.payload:
        call(job, action, ended.payload["subject"], ended.payload["business_key"])
    else:
        call(job, action, _run_of_job(job))  # it has the headers of the failed run


@handler("restores.fail", when_dead=apologize, on_failure=alert)
def fail(job: Job, subject: str, business_key: bool) -> None:
    call(job, "attempt", subject, business_key)
    raise Cancel("it is out of stock")


def refund(job: Job, charged: str, subject: str, business_key: bool) -> None:
    step(job, f"refund {charged}", subject, business_key)


def _finish(job: SyncJob, subject: str, business_key: bool, is_rejected: bool) -> None:
    job.wait_for(f"packed {subject}")
    if is_rejected:
        raise Reject("it cannot be shipped")
    job.step("ship", step, job, "ship", subject, business_key)


@workflow("restores.order", compensate={"reserve": refund, "charge": refund})
def order(job: SyncJob, subject: str, business_key: bool, is_rejected: bool) -> None:
    job.step("reserve", step, job, "reserve", subject, business_key)
    job.step("charge", step, job, "charge", subject, business_key)
    _finish(job, subject, business_key, is_rejected)


@handler("restores.leg")
def leg(job: Job, name: str, subject: str, business_key: bool) -> str:
    return call(job, name, subject, business_key)


@workflow("restores.trip", compensate={"legs": refund})
def trip(job: SyncJob, subject: str, business_key: bool, is_rejected: bool) -> None:
    job.gather("legs", [leg.new_job(name, subject, business_key) for name in ("flight", "hotel")])
    job.gather("order", [order.new_job(subject, business_key, is_rejected)])


@handler("restores.report", cron=[Cron("0 * * * *", name="once"), Cron("30 * * * *", name="all", missed=100)])
def report(job: Job) -> None:
    call(job, "report", _run_of_job(job))


@handler("restores.bill")
def bill(job: Job) -> None:
    call(job, "bill", _run_of_job(job))


@handler("restores.collect")
def collect(job: Job) -> None:
    with job.transaction() as conn:
        pay.enqueue(conn, subject=_run_of_job(job), business_key=True)  # an enqueued job has new keys


@workflow("restores.payout")
def payout(job: SyncJob) -> None:
    job.gather("payouts", [leg.new_job(f"payout {number}", _run_of_job(job), False) for number in range(2)])


@handler("restores.audit", when_dead=apologize, on_failure=alert)
def audit(job: Job) -> None:
    call(job, "audit", _run_of_job(job))
    raise Cancel("the books are wrong")


def _now() -> datetime:
    return provider.now


def latest_beat_run(name: str) -> datetime:
    return provider.now - (provider.now - START) % BEAT_PERIODS[name]


def _entry(name: str, timing: object) -> dict[str, object]:
    subject = BeatLazyFunc(lambda: run_of(name, latest_beat_run(name)))
    return {"task": "restores.remind", "schedule": timing, "args": [subject]}


app = Celery("restores", set_as_current=False, fixups=[])
app.conf.update(
    broker_transport="supervisor.celery:Transport",
    beat_schedule={
        "hourly": _entry("beat:restores:hourly", crontab(minute=0, nowfun=_now)),
        "interval": _entry("beat:restores:interval", schedule(BEAT_PERIODS["beat:restores:interval"], nowfun=_now)),
    },
)


@app.task(name="restores.remind", bind=True, acks_late=True)
def remind(self, subject: str) -> None:
    _record("remind", subject, self.request.id)
