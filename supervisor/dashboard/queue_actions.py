"""Carries out an operator's commands for a queue, a kind, a dependency, a schedule or parked events.

Each command compares its thing with what the page showed, changes it, and says whether that has changed anything.

Elsewhere: the rules of every form (submissions.py); the timing of a schedule (schedule_timing.py).
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from supervisor.core.db.connections.dashboard_pool import Conn
from supervisor.core.features.cron import listing
from supervisor.core.features.cron.api import pause_schedule, resume_schedule, run_schedule
from supervisor.core.features.needs import queries as needs_sql
from supervisor.core.features.needs.api import close_need, open_need
from supervisor.core.features.paused_kinds import queries as paused_sql
from supervisor.core.features.paused_kinds.api import pause_kind, resume_kind
from supervisor.core.features.queue_limits import queries as queues_sql
from supervisor.core.features.queue_limits.api import pause_queue, read_rate, resume_queue, set_queue, unset_queue
from supervisor.core.runtime.formatting import rate
from supervisor.dashboard import actions, labels, parameters, versions
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.pages.schedules import describe_schedule
from supervisor.dashboard.submissions import Answer, AppliedChange, Submission
from supervisor.errors import InvalidJob, InvalidQueue, InvalidSchedule
from supervisor.outbox.queries import operator as outbox_sql

_REMOVED_LIMITS: Final = {"unlimit": "max_running", "unrate": "rate"}
_LIMIT_NAMES: Final = {"max_running": "concurrency limit", "rate": "rate limit"}
_EVENT_COMMANDS: Final = {
    "replay": (outbox_sql.replay, "returned to the outbox, ahead of any later events with the same key."),
    "drop": (outbox_sql.drop, "dropped without being published. Later events with the same key will be sent."),
}


async def run_queue_action(form: Submission) -> Answer:
    """Pause or resume a queue, or change its limits. Raises RequestRefused for what cannot be done."""
    command = parameters.command(form.fields, "pause", "resume", "limit", "unlimit", "rate", "unrate")
    queue = _name(form, "queue")

    def run(conn: Conn, schema: str) -> Answer:
        before = _queue_facts(conn, schema, queue)
        form.require_shown({f"queue {queue}": before})
        if command == "pause":
            return _switched(command, "queue", queue, pause_queue(conn, queue, by=form.author, schema=schema))
        if command == "resume":
            return _switched(command, "queue", queue, resume_queue(conn, queue, schema=schema))
        typed = {name: form.fields[name].strip() for name in _LIMIT_NAMES if name in form.fields}
        if command in _REMOVED_LIMITS:
            typed[_REMOVED_LIMITS[command]] = ""
        if not typed:
            raise RequestRefused(400, "Give max_running or rate.")
        for name, text in typed.items():
            if text != before[name]:
                _set_limit(conn, schema, queue, name, text)
        after = _queue_facts(conn, schema, queue)
        values = {name: after[name] or "none" for name in _LIMIT_NAMES if after[name] != before[name]}
        if not values:
            return Answer(command, f"The queue {queue} already had these limits.")
        text = " and ".join(f"the {_LIMIT_NAMES[name]} to {value}" for name, value in values.items())
        is_uncounted = after["max_running"] and not before["max_running"]
        note = " It takes effect once a supervisor has counted the running jobs." if is_uncounted else ""
        return Answer(
            command, f"Queue {queue}: set {text}.{note}", change=AppliedChange("limit", "queue", [queue], values)
        )

    with _refusing(400):
        return await form.commit("queue", run)


def _queue_facts(conn: Conn, schema: str, name: str) -> dict[str, str]:
    thing = f"queue {name}"
    for queue in queues_sql.settings(conn, schema):
        if queue.name == name:
            limits = versions.of_limits(name, queue.max_running, rate(queue.rate_limit, queue.rate_period_s))
            return versions.of_pause(thing, queue.paused_at, queue.paused_by)[thing] | limits[thing]
    return versions.of_pause(thing, None, None)[thing] | versions.of_limits(name, None, None)[thing]


def _set_limit(conn: Conn, schema: str, queue: str, name: str, text: str) -> None:
    if not text:
        unset_queue(conn, queue, what="rate" if name == "rate" else "max_running", schema=schema)
    elif name == "rate":
        limit, period_s = read_rate(text)
        set_queue(conn, queue, rate_limit=limit, rate_period=period_s, schema=schema)
    elif text.isascii() and text.isdigit() and len(text) <= 5:
        set_queue(conn, queue, max_running=int(text), schema=schema)
    else:
        raise RequestRefused(400, "The limit must be a number.")


async def run_kind_action(form: Submission) -> Answer:
    """Pause or resume a kind. Raises RequestRefused for what cannot be done."""
    command, kind = parameters.command(form.fields, "pause_kind", "resume_kind"), _name(form, "kind")

    def run(conn: Conn, schema: str) -> Answer:
        pause = next((paused for paused in paused_sql.paused(conn, schema) if paused.kind == kind), None)
        paused_at, paused_by = (pause.paused_at, pause.paused_by) if pause else (None, None)
        form.require_shown(versions.of_pause(f"kind {kind}", paused_at, paused_by))
        if command == "resume_kind":
            return _switched(command, "kind", kind, resume_kind(conn, kind, schema=schema))
        answer = _switched(command, "kind", kind, pause_kind(conn, kind, by=form.author, schema=schema))
        if paused_sql.has_handler(conn, schema, kind) is not False:
            return answer
        text = f"{answer.text} No running supervisor has a handler for this kind: check the spelling."
        return Answer(command, text, good=False, numbers={"missing": 1}, change=answer.change)

    with _refusing(400):
        return await form.commit("kind", run)


async def run_need_action(form: Submission) -> Answer:
    """Hold the jobs that need something, or let them run. Raises RequestRefused for what cannot be done."""
    command, name = parameters.command(form.fields, "open_need", "close_need"), _name(form, "need")

    def run(conn: Conn, schema: str) -> Answer:
        need = next((need for need in needs_sql.needs(conn, schema) if need.name == name), None)
        form.require_shown(versions.of_need(name, need._asdict() | {"away": need.away} if need else None))
        if command == "close_need":
            close_need(conn, name, by=form.author, schema=schema)
            text = f"Jobs that need {name} will wait for up to an hour. Running jobs continue."
        elif open_need(conn, name, schema=schema):
            text = f"Jobs resumed. If {name} is still unavailable, they wait again without using an attempt."
        else:
            return Answer(command, f"No job was waiting for {name}: nothing was changed.")
        return Answer(command, text, change=AppliedChange(command, "dependency", [name]))

    with _refusing(400):
        return await form.commit("dependency", run)


async def run_schedule_action(form: Submission) -> Answer:
    """Pause, resume or run a schedule. Raises RequestRefused for what cannot be done."""
    command, name = f"{parameters.command(form.fields, 'pause', 'resume', 'run')}_schedule", _name(form, "name")

    def run(conn: Conn, schema: str) -> Answer:
        if (schedule := listing.read_one(conn, schema, name)) is not None:
            form.require_shown(versions.of_schedule(describe_schedule(schedule)))
        if command == "pause_schedule":
            return _switched(command, "schedule", name, pause_schedule(conn, name, by=form.author, schema=schema))
        if command == "resume_schedule":
            return _switched(command, "schedule", name, resume_schedule(conn, name, schema=schema))
        job_id, is_added = run_schedule(conn, name, by=form.author, schema=schema)
        if not is_added:
            text = f"No job was enqueued for the schedule {name}: another job holds the unique key."
            return Answer(command, text, good=False, numbers={"taken": 1})
        change = AppliedChange(command, "schedule", [name], {"job_id": job_id})
        return Answer(command, f"Enqueued a job for the schedule {name}: job {job_id}.", change=change)

    with _refusing(409):
        return await form.commit("schedule", run)


async def run_event_action(form: Submission) -> Answer:
    """Replay or drop parked events. Raises RequestRefused for what cannot be done."""
    ids, command = actions.parse_ids(form.values("id"), "event"), parameters.command(form.fields, *_EVENT_COMMANDS)
    apply, phrase = _EVENT_COMMANDS[command]

    def run(conn: Conn, schema: str) -> Answer:
        if form.shown:
            require_shown_events(conn, schema, form, ids)
        changed_ids = sorted(apply(conn, schema, ids))
        done, missing = len(changed_ids), len(ids) - len(changed_ids)
        sentences = [f"{done:,} event{'s' * (done != 1)} {phrase}"] if done else []
        sentences += [f"{missing:,} skipped: no longer parked."] if missing else []
        text = " ".join([*sentences, f"Selected: {actions.named(ids, 'event')}."])
        numbers, change = {"done": done, "missing": missing}, AppliedChange(command, "event", changed_ids)
        return Answer(command, text, not missing, numbers, change, 409 if missing else 200)

    return await form.commit("event", run)


def require_shown_events(conn: Conn, schema: str, form: Submission, ids: Sequence[int]) -> list[dict[str, Any]]:
    """Those of the events *ids* that are parked. Raises PageOutdated if the page of *form* showed them otherwise."""
    facts: versions.Facts = {}
    parked = []
    for event_id in ids:
        rows = outbox_sql.events(conn, schema, "parked", after=event_id - 1, limit=1)
        event = next((row for row in rows if row["id"] == event_id), None)
        facts |= versions.of_event(event_id, event["parked_at"] if event else None)
        parked += [event] if event else []
    form.require_shown(facts)
    return parked


def _switched(command: str, subject: str, name: str, changed: object) -> Answer:
    """The answer to a pause or a resume."""
    is_pause = command.startswith("pause")
    if not changed:
        state = "already paused" if is_pause else "not paused"
        return Answer(command, f"The {subject} {name} was {state}: nothing was changed.")
    note = " It enqueues no jobs while it is paused." if subject == "schedule" else " Running jobs continue."
    text = f"Paused the {subject} {name}.{note}" if is_pause else f"Resumed the {subject} {name}."
    return Answer(command, text, change=AppliedChange(command, subject, [name]))


def _name(form: Submission, field: str) -> str:
    if not (name := form.fields.get(field, "")) or "\0" in name:
        raise RequestRefused(400, f"No {field} was chosen.")
    return name


@contextmanager
def _refusing(status: int) -> Iterator[None]:
    try:
        yield
    except (InvalidJob, InvalidQueue, InvalidSchedule) as error:
        raise RequestRefused(status, labels.problem(error)) from None
