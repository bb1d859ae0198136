"""Carries out an operator's commands.

Jobs: see control/job_commands.py. Queues: pause, limit. Schedules: pause, run, set. Parked events: replay, drop.

    form --check--> commands of jobs, queues, schedules, events --> back to the page, with numbers in its address

Elsewhere: commands for all jobs that match a filter (pages/all_jobs.py); whether a form is ours (csrf.py).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import astuple, dataclass, replace
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final
from urllib.parse import unquote

from starlette.datastructures import QueryParams

from supervisor.adapters.operation import Operation
from supervisor.control import job_commands, jobs, paging, signals
from supervisor.control.commands import JobCommand
from supervisor.control.selection import Selection
from supervisor.dashboard import parameters
from supervisor.dashboard.correction import correct
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.schedule_timing import change_timing
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.dashboard.trials import Trials
from supervisor.db.connections.dashboard_pool import Conn, acting_user
from supervisor.db.queries.failures import MAX_COUNTED, check_failure_id
from supervisor.errors import InvalidJob, InvalidQueue, InvalidSchedule, MessageRefused
from supervisor.features.cron.api import pause_schedule, resume_schedule, run_schedule
from supervisor.features.needs.api import close_need, open_need
from supervisor.features.paused_kinds.api import pause_kind, resume_kind
from supervisor.features.paused_kinds.queries import has_handler
from supervisor.features.queue_limits.api import pause_queue, read_rate, resume_queue, set_queue, unset_queue
from supervisor.model.payload import parse_json
from supervisor.outbox.queries import operator as outbox_sql
from supervisor.runtime.durations import SECONDS_PER_UNIT
from supervisor.runtime.log import get_logger

JOB_COMMANDS: Final = {command.name.partition("-")[0]: command for command in job_commands.COMMANDS}
COMMANDS: Final = (*JOB_COMMANDS, "force", "answer", "signal", "send", "correct")
_COUNTS: Final = (
    "done",
    "asked",
    "taken",
    "missing",
    "waiting",
    "recorded",
    "orphans",
    "dropped",
    "replaced",
    "committed",
)
FORCE_GRACE_S: Final = 5.0
"""How long a handler may take to stop before its worker is killed, if a job is cancelled by force."""
QUEUE_COMMANDS: Final = ("pause", "resume", "limit", "unlimit", "rate", "unrate")
FAILURE_COMMANDS: Final = {
    "retry": "",
    "rehearse": "Started a dry run on a sample of the jobs. The results will appear in the list.",
    "canary": "Started a canary: 1% of the jobs are retried first, then larger batches as long as they succeed.",
    "stop": "The canary was stopped. No more jobs will be retried.",
}
SCHEDULE_COMMANDS: Final = {"pause": "pause_schedule", "resume": "resume_schedule", "run": "run_schedule"}
_NEED_TEXTS: Final = {
    "open_need": "Jobs resumed. If the dependency is still unavailable, they wait again without using an attempt.",
    "close_need": "Jobs that need this dependency will wait for up to an hour. Running jobs continue.",
}
_KIND_TEXTS: Final = {
    "pause_kind": "The kind is paused: running jobs continue.",
    "resume_kind": "The kind is resumed.",
}
_ALL_QUEUES_TEXTS: Final = {"pause_all": "paused: running jobs continue", "resume_all": "resumed"}
_SCHEDULE_TEXTS: Final = {
    "pause_schedule": "The schedule is paused: it will not enqueue jobs.",
    "resume_schedule": "The schedule is resumed, starting with its next scheduled time.",
    "run_schedule": "Enqueued a job for the schedule.",
    "set_schedule": "The schedule has the new timing.",
    "unset_schedule": "The schedule was reset to its own timing.",
}
EVENT_COMMANDS: Final = {"replay": outbox_sql.replay, "drop": outbox_sql.drop}
_EVENTS_TEXTS: Final = {
    "replay": "returned to the outbox, ahead of any later events with the same key.",
    "drop": "dropped without being published. Later events with the same key will be sent.",
}
_MAX_IDS: Final = 200
_MAX_DELAY_S: Final = 10 * 366 * 86400.0

change_recorder: Final[ContextVar[Callable[[str, str, Sequence[object]], None] | None]] = ContextVar(
    "dashboard_change_recorder", default=None
)
"""Receives the arguments of `record_change`. Django's view sets it for each request."""

log = get_logger("dashboard")


@dataclass(frozen=True, slots=True)
class ActionResult:
    """The result of one command.

    Attributes:
        taken: Jobs that were found, but left alone.
        waiting: Jobs that have a new time, but may wait beyond it.
        done, missing, orphans: As in `JobCommandResult`.
        asked, recorded: Its `asked_to_stop` and `cancellations_recorded`.
        dropped: 1 if a schedule has lost runs that were due.
        replaced: Child jobs that were left out, because their workflow has replaced them.
        committed: Dead jobs that were left out, because their transaction has committed.
    """

    command: str
    done: int = 0
    asked: int = 0
    taken: int = 0
    missing: int = 0
    waiting: int = 0
    recorded: int = 0
    orphans: int = 0
    dropped: int = 0
    replaced: int = 0
    committed: int = 0

    def __add__(self, other: ActionResult) -> ActionResult:
        return ActionResult(self.command, *map(sum, zip(astuple(self)[1:], astuple(other)[1:], strict=True)))

    def to_query_params(self) -> dict[str, int | str]:
        """The result as parameters for the address of the next page."""
        numbers = {name: getattr(self, name) for name in _COUNTS}
        return {"said": self.command, **{name: number for name, number in numbers.items() if number}}

    @classmethod
    def from_query_params(cls, params: QueryParams) -> ActionResult | None:
        """What `to_query_params` has written, or None."""
        job_actions = (*COMMANDS, *FAILURE_COMMANDS)
        queue_actions = (*QUEUE_COMMANDS, *_ALL_QUEUES_TEXTS, *_KIND_TEXTS)
        if params.get("said") not in (*job_actions, *queue_actions, *_SCHEDULE_TEXTS, *_NEED_TEXTS, *EVENT_COMMANDS):
            return None
        return cls(params["said"], *(_parse_count(params.get(name)) for name in _COUNTS))

    @property
    def good(self) -> bool:
        """Whether all of it was done."""
        return not (self.taken or self.missing or self.dropped)

    def text(self) -> str:
        """The result as a message for the operator."""
        if FAILURE_COMMANDS.get(self.command):
            return FAILURE_COMMANDS[self.command]
        if self.command == "correct":
            unchecked = " The arguments will not be fully validated until the job runs." * bool(self.missing)
            kept = " Finished and waiting steps are still based on the old arguments." * bool(self.waiting)
            return f"The job was updated.{unchecked}{kept}" if self.done else "The job already had these values."
        if self.command == "send":
            return "The message was sent."
        if self.command == "signal":
            if self.taken:
                return "This signal was sent before, and only the first one counts: nothing was changed."
            return "The signal was sent to every job that waits for it."
        if self.command in ("set_schedule", "unset_schedule"):
            dropped = " Its runs that were due, but not enqueued yet, were dropped." * bool(self.dropped)
            return _SCHEDULE_TEXTS[self.command] + dropped if self.done else "The schedule already had this timing."
        if self.command in _SCHEDULE_TEXTS:
            return (
                "No job was enqueued: another job holds the unique key."
                if self.taken
                else _SCHEDULE_TEXTS[self.command]
            )
        if self.command in _ALL_QUEUES_TEXTS:
            return f"{self.done:,} {'queue' if self.done == 1 else 'queues'} {_ALL_QUEUES_TEXTS[self.command]}."
        if self.command in _KIND_TEXTS:
            unknown = " No running supervisor has a handler for this kind: check the spelling." * bool(self.missing)
            return _KIND_TEXTS[self.command] + unknown
        if self.command in _NEED_TEXTS:
            return _NEED_TEXTS[self.command]
        if self.command in EVENT_COMMANDS:
            sentences = (
                [f"{self.done:,} event{'s' * (self.done != 1)} {_EVENTS_TEXTS[self.command]}"] if self.done else []
            )
            if self.missing:
                sentences.append(f"{self.missing:,} skipped: no longer parked.")
            return " ".join(sentences)
        if self.command in QUEUE_COMMANDS:
            queue_texts = {
                "pause": "The queue is paused: running jobs continue.",
                "resume": "The queue is resumed.",
                "limit": "The limit is set. It takes effect once a supervisor has counted the running jobs.",
                "unlimit": "The queue has no limit on running jobs.",
                "rate": "The rate limit is set.",
                "unrate": "The queue has no rate limit.",
            }
            return queue_texts[self.command]
        command_class = JOB_COMMANDS[{"force": "cancel", "answer": "retry"}.get(self.command, self.command)]
        parts = []
        if self.done:
            suffix = ", with your answer" if self.command == "answer" else ""
            parts.append(f"{_jobs_text(self.done)} {command_class.result_phrase}{suffix}.")
        if self.waiting:
            parts.append(
                f"{_jobs_text(self.waiting)} still waiting for a signal, other jobs or an unavailable dependency."
            )
        if self.recorded:
            parts.append(f"{_jobs_text(self.recorded)} held, and to be cancelled by a retry.")
        if self.orphans:
            parts.append(f"{_jobs_text(self.orphans)} left out: the workflow has been compensated.")
        if self.replaced:
            parts.append(f"{_jobs_text(self.replaced)} left out: the workflow has enqueued new child jobs instead.")
        if self.committed:
            parts.append(f"{_jobs_text(self.committed)} left out: a retry would repeat a committed transaction.")
        if self.asked > self.recorded:
            limit = f" within {FORCE_GRACE_S:g} s" if self.command == "force" else ""
            parts.append(f"{_jobs_text(self.asked - self.recorded)} running and asked to stop{limit}.")
        if self.taken:
            parts.append(f"{_jobs_text(self.taken)} skipped: {command_class.skip_reason}.")
        if self.missing:
            reason = {"release": "not holding an ordering key", "answer": "not dead"}.get(
                self.command, command_class.ineligible_phrase
            )
            parts.append(f"{_jobs_text(self.missing)} skipped: {reason}.")
            if self.command == "retry":
                parts.append("Dead jobs whose transaction has already committed are also skipped.")
        return " ".join(parts) or "There was nothing to do."


def actor() -> str:
    """Who is recorded as the sender of the current command."""
    return acting_user.get() or "the dashboard"


def log_action(event: str, **fields: object) -> None:
    """Log a command, with the name of its user if that is known."""
    log.info(event, **fields, **({"user": user} if (user := acting_user.get()) else {}))


def record_change(command: str, subject: str, names: Sequence[object]) -> None:
    """Tell the application that *command* has changed these objects. *subject* is a noun such as "job"."""
    if (recorder := change_recorder.get()) is not None:
        recorder(command, subject, names)


def job_command(command: str, fields: Mapping[str, str]) -> JobCommand:
    """The command for jobs that a form names, with its options. Raises RequestRefused."""
    if command not in (*JOB_COMMANDS, "force"):
        raise RequestRefused(400, f"The command must be one of {', '.join(COMMANDS)}.")
    chosen = _with_options(command, fields)
    return chosen.for_filter() if parameters.choice(fields, "by_filter", ("1",)) else chosen


def _with_options(command: str, fields: Mapping[str, str]) -> JobCommand:
    if command == "retry":
        return retry_command(fields)
    if command == "reschedule":
        return job_commands.RescheduleJobs(**when(fields))
    return job_commands.CancelJobs(FORCE_GRACE_S) if command == "force" else JOB_COMMANDS[command]()


async def run_job_action(
    answers: SharedAnswers, command: str, ids: list[int], fields: Mapping[str, str]
) -> ActionResult:
    """Carry out *command* on the jobs of *ids*. Raises RequestRefused for what cannot be done."""
    unchanged_ids: set[int] = set()
    if command == "answer":
        result = await _answer_step(answers, ids, fields)
    elif command == "signal":
        result = await _send_signal(answers, ids, fields)
    elif command == "correct":
        corrected = await correct(answers, ids, fields)
        result = ActionResult(
            command, done=int(corrected.changed), missing=int(not corrected.checked), waiting=len(corrected.kept_steps)
        )
    elif command == "send":
        result = await _send_message(answers, ids, fields)
    else:
        bulk_command = job_command(command, fields)
        answer = await answers.run_and_commit(lambda schema: bulk_command.carry_out(schema, ids))
        waiting = sum(moved_job.may_keep_waiting for moved_job in answer.rescheduled.values())
        result = ActionResult(
            command, answer.done, answer.asked_to_stop, len(answer.skipped), len(answer.missing), waiting
        )
        result = replace(result, recorded=answer.cancellations_recorded, orphans=answer.orphans)
        unchanged_ids = {*answer.skipped, *answer.missing, *answer.orphan_ids}
    answers.invalidate()
    if result.done or result.asked:
        record_change(command, "job", [job_id for job_id in ids if job_id not in unchanged_ids])
    log_action("dashboard.order", order=command, job_ids=list(ids)[:20], done=result.done, asked=result.asked)
    return result


def retry_command(fields: Mapping[str, str]) -> JobCommand:
    """A retry, which may begin again at `from_step` or `from_start`, and then perhaps with `new_keys`."""
    from_step = parameters.text(fields, "from_step", exact=True)
    from_start, new_keys = (parameters.choice(fields, name, ("1",)) is not None for name in ("from_start", "new_keys"))
    if from_step and from_start:
        raise RequestRefused(400, "Give from_step or from_start, not both.")
    if new_keys and not (from_step or from_start):
        raise RequestRefused(400, "new_keys requires from_step or from_start, to select the steps to repeat.")
    skip_orphans = parameters.choice(fields, "skip_orphans", ("1",)) is not None
    dependent = parameters.choice(fields, "dependent", job_commands.DEPENDENT_WORK_CHOICES)
    return job_commands.RetryJobs(
        from_step, from_start, new_keys=new_keys, dependent=dependent, skip_orphans=skip_orphans
    )


def failure_retry_fields(fields: Mapping[str, str]) -> dict[str, str]:
    """The fields of `retry_command` for all jobs of a failure."""
    return {"dependent": fields.get("dependent", ""), "skip_orphans": "1"}


async def _answer_step(answers: SharedAnswers, ids: Sequence[int], fields: Mapping[str, str]) -> ActionResult:
    """Say what became of a step: `value` is what it returned, as JSON. With `again` it runs again."""
    step = fields.get("step", "")
    if len(ids) != 1 or not step or "\0" in step:
        raise RequestRefused(400, "Select one job and one of its steps.")
    outcome: dict[str, Any] = {"again": True} if fields.get("again") else {"value": json_value(fields.get("value", ""))}
    try:
        answered = await answers.pool.run_and_commit(
            lambda conn, schema: ids[0] > 0 and jobs.answer_step(conn, ids[0], step, **outcome, schema=schema)
        )
    except InvalidJob as error:
        if error.field != "step":
            raise RequestRefused(400, f"The {error.field} {error.reason}.") from None
        raise RequestRefused(409, f"{error.reason[:1].upper()}{error.reason[1:]}.") from None
    return ActionResult("answer", done=int(answered), missing=int(not answered))


async def _send_signal(answers: SharedAnswers, ids: Sequence[int], fields: Mapping[str, str]) -> ActionResult:
    """Send the `signal` that a job waits for. Its name is percent-encoded, because browsers change line breaks."""
    name = unquote(fields.get("signal", ""))
    if len(ids) != 1 or not name:
        raise RequestRefused(400, "Select one job and one of its signals.")
    value = json_value(fields.get("value", "").strip() or "null")
    try:
        is_first = await answers.pool.run_and_commit(signals.send_awaited, ids[0], name, value)
    except InvalidJob as error:
        if error.field != "signal":
            raise RequestRefused(400, f"The {error.field} {error.reason}.") from None
        raise RequestRefused(409, f"Nothing was sent: {error.reason}.") from None
    return ActionResult("signal", done=int(is_first), taken=int(not is_first))


async def _send_message(answers: SharedAnswers, ids: Sequence[int], fields: Mapping[str, str]) -> ActionResult:
    """Send a message to a job. Its `topic` is percent-encoded, as the name of a signal is."""
    topic = unquote(fields.get("topic", ""))
    if len(ids) != 1 or not topic:
        raise RequestRefused(400, "Select one job and a topic.")
    value = json_value(fields.get("value", "").strip() or "null")
    try:
        await answers.pool.run_and_commit(signals.send_message, ids[0], topic, value)
    except MessageRefused as error:
        raise RequestRefused(409, f"Nothing was sent: {error}.") from None
    except InvalidJob as error:
        if error.field != signals.WRONG_KEY_FIELD:
            raise RequestRefused(400, f"The {error.field} {error.reason}.") from None
        raise RequestRefused(409, f"Nothing was sent: {error.reason}.") from None
    return ActionResult("send", done=1)


def json_value(text: str) -> object:
    """The value that an operator has typed. Raises RequestRefused if it is not JSON."""
    try:
        return parse_json(text, "value")
    except InvalidJob as error:
        examples = 'such as null, 17, {"paid": true} or "a text" with its quotes'
        raise RequestRefused(400, f"The value must be JSON, {examples}. It {error.reason}.") from None


def failure_of(fields: Mapping[str, str]) -> str:
    """The id of the failure that a form names. Raises RequestRefused."""
    try:
        return check_failure_id("failure", fields.get("failure"))
    except InvalidJob as error:
        raise RequestRefused(400, f"The failure {error.reason}.") from None


async def run_failure_action(answers: SharedAnswers, trials: Trials, fields: Mapping[str, str]) -> ActionResult:
    """Retry all dead jobs of a failure, or try some first. Raises RequestRefused for what cannot be done."""
    command = fields.get("order", "")
    if command not in FAILURE_COMMANDS:
        raise RequestRefused(400, f"The command must be one of {', '.join(FAILURE_COMMANDS)}.")
    failure = failure_of(fields)
    if command != "retry":
        if command == "stop":
            trials.stop(failure)
        else:
            trials.start(failure, {"rehearse": "rehearsal"}.get(command, command))
        log_action("dashboard.order", order=command, failure=failure)
        return ActionResult(command)
    selection = job_commands.RetryJobs.select({"failure": failure})
    left_out = partial(_count_left_out, selection=selection)
    result = ActionResult(
        "retry",
        replaced=await answers.read_long_operation(partial(left_out, wider=replace(selection, no_replaced=False))),
        committed=await answers.read_long_operation(partial(left_out, wider=replace(selection, no_committed=False))),
    )
    async for ids, _ in answers.batches(selection):
        if ids:
            result += await run_job_action(answers, "retry", ids, failure_retry_fields(fields))
    log_action("dashboard.order", order="retry", failure=failure, done=result.done, asked=0)
    return replace(result, missing=0)


def _count_left_out(schema: str, selection: Selection, wider: Selection) -> Operation[int]:
    """How many jobs of *wider* are not in *selection*. 0 if there are too many jobs to tell."""
    dead = yield from paging.count(schema, wider, max_count=MAX_COUNTED, kept=None)
    if dead.more or not dead.ids:
        return 0
    retryable = yield from paging.count(schema, replace(selection, only_ids=tuple(sorted(dead.ids))))
    return dead.total - retryable.total


async def run_queue_action(answers: SharedAnswers, fields: Mapping[str, str], author: str) -> ActionResult:
    """Carry out what a form of the queues page says. Raises RequestRefused for what cannot be done."""
    command, queue = fields.get("order", ""), fields.get("queue", "")
    if not queue or "\0" in queue:
        raise RequestRefused(400, "No queue was chosen.")
    try:
        await answers.pool.run_and_commit(_queue_action(command, queue, fields, author))
    except InvalidQueue as error:
        raise RequestRefused(400, f"{error.field}: {error.reason}".capitalize() + ".") from None
    answers.invalidate()
    record_change(command, "queue", [queue])
    log_action("dashboard.queue_order", order=command, queue=queue)
    return ActionResult(command)


def _queue_action(command: str, queue: str, fields: Mapping[str, str], author: str) -> Callable[[Conn, str], object]:
    """Check the form, and return a function that sends its command. Raises RequestRefused or InvalidQueue."""
    match command:
        case "pause":
            return lambda conn, schema: pause_queue(conn, queue, by=author, schema=schema)
        case "resume":
            return lambda conn, schema: resume_queue(conn, queue, schema=schema)
        case "unlimit":
            return lambda conn, schema: unset_queue(conn, queue, what="max_running", schema=schema)
        case "unrate":
            return lambda conn, schema: unset_queue(conn, queue, what="rate", schema=schema)
        case "rate":
            limit, period_s = read_rate(fields.get("rate", ""))
            return lambda conn, schema: set_queue(conn, queue, rate_limit=limit, rate_period=period_s, schema=schema)
        case "limit":
            max_running = fields.get("max_running", "").strip()
            if not (max_running.isascii() and max_running.isdigit() and len(max_running) <= 5):
                raise RequestRefused(400, "The limit must be a number.")
            return lambda conn, schema: set_queue(conn, queue, max_running=int(max_running), schema=schema)
        case _:
            raise RequestRefused(400, f"The command must be one of {', '.join(QUEUE_COMMANDS)}.")


async def run_kind_action(answers: SharedAnswers, fields: Mapping[str, str], author: str) -> ActionResult:
    """Pause or resume a kind. Raises RequestRefused for what cannot be done."""
    command, kind, unknown = fields.get("order", ""), fields.get("kind", ""), False
    try:
        match command:
            case "pause_kind":
                await answers.pool.run_and_commit(lambda conn, schema: pause_kind(conn, kind, by=author, schema=schema))
                unknown = await answers.pool.run_read_only(has_handler, kind) is False
            case "resume_kind":
                await answers.pool.run_and_commit(lambda conn, schema: resume_kind(conn, kind, schema=schema))
            case _:
                raise RequestRefused(400, f"The command must be one of {', '.join(_KIND_TEXTS)}.")
    except InvalidJob as error:
        raise RequestRefused(400, f"{error.field}: {error.reason}".capitalize() + ".") from None
    answers.invalidate()
    record_change(command, "kind", [kind])
    log_action("dashboard.kind_order", order=command, kind=kind)
    return ActionResult(command, missing=int(unknown))


async def run_need_action(answers: SharedAnswers, fields: Mapping[str, str], author: str) -> ActionResult:
    """Hold the jobs that need something, or let them run. Raises RequestRefused for what cannot be done."""
    command, need = fields.get("order", ""), fields.get("need", "")
    try:
        match command:
            case "open_need":
                await answers.pool.run_and_commit(lambda conn, schema: open_need(conn, need, schema=schema))
            case "close_need":
                await answers.pool.run_and_commit(lambda conn, schema: close_need(conn, need, by=author, schema=schema))
            case _:
                raise RequestRefused(400, f"The command must be one of {', '.join(_NEED_TEXTS)}.")
    except InvalidJob as error:
        raise RequestRefused(400, f"{error.field}: {error.reason}".capitalize() + ".") from None
    answers.invalidate()
    record_change(command, "dependency", [need])
    log_action("dashboard.need_order", order=command, need=need)
    return ActionResult(command)


async def run_schedule_action(answers: SharedAnswers, fields: Mapping[str, str], author: str) -> ActionResult:
    """Carry out what a form of the schedules page says. Raises RequestRefused for what cannot be done."""
    command, name = SCHEDULE_COMMANDS.get(fields.get("order", "")), fields.get("name", "")
    added = True
    try:
        match command:
            case "pause_schedule":
                await answers.pool.run_and_commit(
                    lambda conn, schema: pause_schedule(conn, name, by=author, schema=schema)
                )
            case "resume_schedule":
                await answers.pool.run_and_commit(lambda conn, schema: resume_schedule(conn, name, schema=schema))
            case "run_schedule":
                _, added = await answers.pool.run_and_commit(
                    lambda conn, schema: run_schedule(conn, name, by=author, schema=schema)
                )
            case _:
                raise RequestRefused(400, f"The command must be one of {', '.join(SCHEDULE_COMMANDS)}.")
    except InvalidSchedule as error:
        raise RequestRefused(409, f"{error.field}: {error.reason}".capitalize() + ".") from None
    answers.invalidate()
    record_change(command, "schedule", [name] if added else [])
    log_action("dashboard.schedule_order", order=command, name=name)
    return ActionResult(command, taken=int(not added))


async def run_timing_action(answers: SharedAnswers, name: str, fields: Mapping[str, str], author: str) -> ActionResult:
    """Override or reset the timing of the schedule *name*. Raises RequestRefused for what cannot be done."""
    change = await answers.pool.run_and_commit(change_timing, name, fields, author, is_preview=False)
    command, schedule = f"{fields['order']}_schedule", change.schedule
    answers.invalidate()
    if change.changed:
        record_change(command, "schedule", [name])
        dropped = {"dropped_run": change.dropped.isoformat()} if change.dropped else {}
        log_action("dashboard.schedule_order", order=command, name=name, cron=schedule.cron, tz=schedule.tz, **dropped)
    return ActionResult(command, done=int(change.changed), dropped=int(change.dropped is not None))


async def run_event_action(answers: SharedAnswers, command: str, ids: Sequence[int]) -> ActionResult:
    """Carry out *command* on the parked events of *ids*. Raises RequestRefused for what cannot be done."""
    action = EVENT_COMMANDS.get(command)
    if action is None:
        raise RequestRefused(400, f"The command must be one of {', '.join(EVENT_COMMANDS)}.")
    changed_ids = await answers.pool.run_and_commit(action, ids)
    answers.invalidate()
    record_change(command, "event", list(changed_ids))
    log_action("dashboard.event_order", order=command, event_ids=list(ids)[:20], done=len(changed_ids))
    return ActionResult(command, done=len(changed_ids), missing=len(ids) - len(changed_ids))


def parse_ids(texts: Sequence[str], noun: str = "job") -> list[int]:
    """The ids a form names, each once."""
    if not texts:
        raise RequestRefused(400, f"No {noun} was chosen.")
    if len(texts) > _MAX_IDS:
        raise RequestRefused(400, f"{len(texts)} {noun}s were selected, but the limit per command is {_MAX_IDS}.")
    if not all(text.isascii() and text.isdigit() and len(text) < 20 and int(text) < 2**63 for text in texts):
        raise RequestRefused(400, f"Each {noun} id must be a number.")
    return sorted({int(text) for text in texts})


def when(fields: Mapping[str, str]) -> dict[str, Any]:
    """The time in a form: `at` (ISO, UTC by default), or `in` with `unit` (s, min, h, d). Without either, now."""
    at, delay = fields.get("at", "").strip(), fields.get("in", "").strip()
    if at and delay:
        raise RequestRefused(400, "Give a point in time or a delay, not both.")
    if at:
        try:
            moment = datetime.fromisoformat(at)
        except ValueError:
            raise RequestRefused(400, "The time must be like 2030-01-31T12:00, in UTC.") from None
        if not 1970 <= moment.year <= 9998:
            raise RequestRefused(400, "The time must be between 1970 and 9998.")
        return {"at": moment if moment.tzinfo else moment.replace(tzinfo=UTC)}
    if delay:
        try:
            seconds = float(delay) * SECONDS_PER_UNIT[fields.get("unit", "s")]
        except (ValueError, KeyError):
            raise RequestRefused(400, "The delay must be a number, its unit one of s, min, h, d.") from None
        if not 0 <= seconds <= _MAX_DELAY_S:
            raise RequestRefused(400, "The delay must be between 0 and ten years.")
        return {"delay_s": seconds}
    return {}


def _jobs_text(number: int) -> str:
    return f"{number:,} job" if number == 1 else f"{number:,} jobs"


def _parse_count(text: str | None) -> int:
    return int(text) if text and text.isascii() and text.isdigit() and len(text) < 10 else 0
