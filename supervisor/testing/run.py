"""Run one handler without a database, and predict how the service would record the run.

Counts and waits come from core/model/transitions.py and core/model/backoff.py. Tests compare both with the database.
"""

import json
import time
from typing import Final

from supervisor.core.model.backoff import Backoff, jitter_range
from supervisor.core.model.claims import ClaimedJob
from supervisor.core.model.django_task import DjangoTask
from supervisor.core.model.handler import BoundHandler
from supervisor.core.model.job_options import check_int
from supervisor.core.model.new_job import NewJob
from supervisor.core.model.outcome import REJECTED, Outcome
from supervisor.core.model.progress_timeout import PROGRESS_HEADER
from supervisor.core.model.transitions import JobEvent, Status, apply
from supervisor.core.runtime import encryption
from supervisor.service.inline.job_services import InMemoryStore, services_without_database
from supervisor.service.inline.perform import InlineRun
from supervisor.service.inline.ran import Ran
from supervisor.service.worker.results.result_writer import settlement_of

_MAX_ATTEMPTS: Final = 32_767
#: A job of an unknown kind goes back to the queue and first waits for this long, times 0.5 to 1.5.
_UNKNOWN_KIND_DELAY_S: Final = 1.0


def run[**P](handler: BoundHandler[P] | DjangoTask[P], /, *args: P.args, **kwargs: P.kwargs) -> Ran:
    """Run a handler or a Django task once with these arguments, without a database, and return the outcome.

        ran = run(send_welcome, user_id=7)
        assert ran.status == "done"

    The run is the job's first attempt, and options from `handler.at(...)` apply. The arguments are validated and
    converted to JSON and back, as they are for a real job. If the handler raises, the exception is returned in
    `Ran.exception`.

    An async handler runs in a new event loop. In an async test, use `run_async` to run it in the test's event loop. The
    supervisor's backoff settings are not read, so a handler without its own `backoff` uses the built-in default. See
    docs/testing.md.

    Raises:
        InvalidJob: The arguments are invalid.
    """
    return run_job(handler.new_job(*args, **kwargs))


async def run_async[**P](handler: BoundHandler[P] | DjangoTask[P], /, *args: P.args, **kwargs: P.kwargs) -> Ran:
    """Run a handler once in the current event loop. Otherwise the same as `run`."""
    return await run_job_async(handler.new_job(*args, **kwargs))


def run_job(job: NewJob, *, attempt: int = 1, cancel: bool = False) -> Ran:
    """Run a `NewJob` once without a database, and return the outcome.

    The handler is looked up by the job's kind. Unlike `run`, this lets you test any payload, a later attempt, or a
    cancellation.

    Args:
        attempt: The attempt number. If it is at least the job's `max_attempts`, a failure makes the job dead.
        cancel: Cancel the job as soon as the handler starts, as an operator would. An async handler is cancelled at the
            first `await` that suspends it. A synchronous handler sees `job.cancelled`.
    """
    steps = InMemoryStore()
    inline_run = _inline_run(job, attempt, cancel, steps)
    inline_run.perform()
    return _predict_outcome(inline_run, cancel, steps)


async def run_job_async(job: NewJob, *, attempt: int = 1, cancel: bool = False) -> Ran:
    """Run a `NewJob` once in the current event loop. Otherwise the same as `run_job`."""
    steps = InMemoryStore()
    inline_run = _inline_run(job, attempt, cancel, steps)
    await inline_run.perform_async()
    return _predict_outcome(inline_run, cancel, steps)


def _inline_run(job: NewJob, attempt: int, cancel: bool, steps: InMemoryStore) -> InlineRun:
    check_int("attempt", attempt, 1, _MAX_ATTEMPTS)
    now = time.time()
    if "progress_timeout" in job.more:  # as the database stores it
        job = job.with_header(PROGRESS_HEADER, job.more["progress_timeout"])
    job = job._noting(job.payload_json)
    claimed = ClaimedJob(
        id=0,
        token=1,
        kind=job.kind,
        queue=job.queue,
        priority=job.priority,
        payload=job.payload_json if encryption.keyring() else _as_jsonb(job.payload_json),
        headers=_as_jsonb(job.headers_json),
        attempt=attempt,
        max_attempts=job.max_attempts,
        crashes=0,
        suspect=False,
        timeout_s=job.timeout_s,
        created_at=now,
        run_at=now,
    )
    return InlineRun(claimed, services_without_database(steps), cancel=cancel)


def _as_jsonb(text: str) -> str:
    """*text* with its keys in the order in which PostgreSQL returns them: shorter ones first, and then by bytes."""

    def in_order(members: dict[str, object]) -> dict[str, object]:
        return {key: members[key] for key in sorted(members, key=lambda key: (len(key.encode()), key.encode()))}

    return json.dumps(json.loads(text, object_hook=in_order), ensure_ascii=False)


def _predict_outcome(inline_run: InlineRun, cancel: bool, steps: InMemoryStore) -> Ran:
    run = inline_run.run
    settlement = settlement_of(run, Backoff())
    outcome: Outcome = settlement.outcome
    event, reason = outcome.event, outcome.reason
    delay_range: tuple[float, float] | None = None
    if cancel and event is not JobEvent.DONE:
        event, reason = JobEvent.CANCEL, "operator"
    elif reason == REJECTED:
        event = JobEvent.REJECTED
    elif event is JobEvent.FAILED and run.job.attempt >= run.job.max_attempts:
        event, reason = JobEvent.EXHAUSTED, "attempts"
    status = apply(Status.RUNNING, event).to
    if event is JobEvent.WAITING:
        delay_range = None if steps.due_in_s is None else (steps.due_in_s, steps.due_in_s)
    elif status is Status.QUEUED and event is not JobEvent.UNAVAILABLE:
        delay_range = _delay_range(outcome, run.job.attempt, Backoff(settlement.base_s, settlement.cap_s))
    return Ran(
        id=run.job.id,
        kind=run.job.kind,
        attempt=run.job.attempt,
        event=outcome.event.value,
        status=status.value,
        reason=None if status is Status.DONE else reason,
        error=outcome.error,
        due_in_s=None if delay_range is None else sum(delay_range) / 2,
        due_between_s=delay_range,
        state=inline_run.state,
        exception=inline_run.exception,
    )


def _delay_range(outcome: Outcome, attempt: int, backoff: Backoff) -> tuple[float, float]:
    if outcome.delay is not None:
        return outcome.delay, outcome.delay
    if outcome.event == JobEvent.INTERRUPTED:
        return 0.0, 0.0
    return jitter_range(_UNKNOWN_KIND_DELAY_S if outcome.event == JobEvent.UNKNOWN else backoff.upper(attempt))
