"""What a form showed of the things that it acts on, and how that differs from their present state.

    page     the field `shown` has the facts of each thing, such as {"queue mail": {"state": "running"}}
    command  reads the same facts again, and is refused if one differs (`Submission.require_shown`)

A fact is a text for people, so that the refusal can quote it. If a form has a field for a fact, both have one name.

Always true: only facts that both sides have are compared. So a form carries those that its command depends on, and a
program, which sends none, is not checked. No fact contains a payload.
"""

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from supervisor.core.db.connections.dashboard_pool import Conn
from supervisor.core.db.queries import dashboard as dashboard_sql

type Facts = dict[str, dict[str, str]]
"""The facts of each thing, by its name."""

FIELD: Final = "shown"
NOT_PAUSED: Final = "not paused"
_DIGEST_MARK: Final = "#"
_MAX_NAMES_CHARS: Final = 8_000
_LABELS: Final = {"max_running": "concurrency limit", "rate": "rate limit", "cron": "timing", "tz": "time zone"}


class Difference(NamedTuple):
    """A fact that has changed since the page was shown."""

    thing: str
    fact: str
    shown: str
    current: str

    @property
    def text(self) -> str:
        """The difference for people."""
        subject = f"The {_LABELS.get(self.fact, self.fact)} of {self.thing}"
        if self.shown.startswith(_DIGEST_MARK) or self.current.startswith(_DIGEST_MARK):
            return f"{subject} has changed."
        return f"{subject} was {self.shown or 'none'}, and is now {self.current or 'none'}."


def parse(texts: Iterable[str]) -> Facts:
    """The facts in the fields `shown` of a form. Raises ValueError."""
    facts: Facts = {}
    for text in texts:
        things = json.loads(text)
        if not (isinstance(things, dict) and all(isinstance(values, dict) for values in things.values())):
            raise ValueError(text)
        for thing, values in things.items():
            facts.setdefault(thing, {}).update({name: str(value) for name, value in values.items()})
    return facts


def differences(shown: Facts, current: Facts) -> list[Difference]:
    """The facts that differ. If the status of a thing does, its other facts do not matter."""
    found: list[Difference] = []
    for thing, values in current.items():
        before = shown.get(thing, {})
        changed = [
            Difference(thing, name, before[name], now) for name, now in values.items() if before.get(name, now) != now
        ]
        found += [difference for difference in changed if difference.fact == "status"] or changed
    return found


def of_jobs(conn: Conn, schema: str, ids: Sequence[int], *, with_due_time: bool = True) -> Facts:
    """The facts of jobs. Workers move a job between queued and running all the time, so that is no difference."""
    facts = {f"job {job_id}": {"status": "deleted"} for job_id in ids}
    for job in dashboard_sql.job_versions(conn, schema, ids):
        facts[f"job {job.id}"] = {
            "status": f"{job.status} since {_moment(job.finished_at)}" if job.finished_at else "queued or running",
            "queue": job.queue,
            "priority": str(job.priority),
            "payload": f"{_DIGEST_MARK}{job.payload_digest or ''}",
            **({"due time": _moment(job.run_at)} if with_due_time and not job.finished_at else {}),
        }
    return facts


def of_pause(thing: str, paused_at: datetime | None, paused_by: str | None) -> Facts:
    """Whether a queue, a kind or a schedule is paused. A later pause may have another reason, so it differs."""
    author = f" by {paused_by}" if paused_by else ""
    return {thing: {"state": f"paused{author} since {_moment(paused_at)}" if paused_at else NOT_PAUSED}}


def of_limits(queue: str, max_running: int | None, rate: str | None) -> Facts:
    """The limits of a queue."""
    return {f"queue {queue}": {"max_running": str(max_running or ""), "rate": rate or ""}}


def of_timing(schedule: Mapping[str, Any]) -> Facts:
    """When a schedule runs."""
    facts = {"cron": schedule["cron"], "tz": schedule["tz"], "jitter": f"{schedule['jitter_s'] or 0:g} s"}
    return {f"schedule {schedule['name']}": facts | {"policy for missed runs": schedule["missed"]}}


def of_schedule(schedule: Mapping[str, Any]) -> Facts:
    """When a schedule runs, and whether it is paused."""
    thing = f"schedule {schedule['name']}"
    return {thing: of_timing(schedule)[thing] | of_pause(thing, schedule["paused_at"], schedule["paused_by"])[thing]}


def of_need(name: str, need: Mapping[str, Any] | None) -> Facts:
    """Whether a dependency is unavailable, and who has said so."""
    if need is None or not need["away"]:
        return {f"dependency {name}": {"state": "available"}}
    author = f", held by {need['closed_by']}" if need["closed_by"] else ""
    return {f"dependency {name}": {"state": f"unavailable since {_moment(need['since'])}{author}"}}


def of_event(event_id: int, parked_at: datetime | None) -> Facts:
    """Whether an event of the outbox is parked."""
    return {f"event {event_id}": {"state": f"parked since {_moment(parked_at)}" if parked_at else "not parked"}}


def of_matching(noun: str, names: Sequence[str]) -> Facts:
    """The queues or schedules that a command for all matches would change."""
    text = ", ".join(names)
    if len(text) > _MAX_NAMES_CHARS:
        text = _DIGEST_MARK + hashlib.sha256(text.encode()).hexdigest()
    return {f"the {noun} that match": {"list": text}}


def _moment(at: datetime) -> str:
    return f"{at.astimezone(UTC).replace(tzinfo=None).isoformat(' ', 'milliseconds')} UTC"
