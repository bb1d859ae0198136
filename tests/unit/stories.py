"""Rows and entries from which a job's story is told."""

from datetime import UTC, datetime, timedelta
from typing import Any

from supervisor.story import Story

NOON = datetime(2026, 6, 1, 12, tzinfo=UTC)


def at(seconds: float) -> datetime:
    return NOON + timedelta(seconds=seconds)


def row(**changed: Any) -> dict[str, Any]:
    facts: dict[str, Any] = {
        "id": 7,
        "status": "queued",
        "queue": "mail",
        "kind": "email.welcome",
        "priority": 0,
        "attempts": 0,
        "max_attempts": 3,
        "crashes": 0,
        "max_crashes": 3,
        "suspect": False,
        "claims": 0,
        "locked_by": None,
        "locked_until": None,
        "created_at": NOON,
        "run_at": NOON,
        "started_at": None,
        "finished_at": None,
        "cancel_at": None,
        "reason": None,
        "errors": [],
    }
    assert not changed.keys() - facts.keys()
    return {**facts, **changed}


def entry(seconds: float, event: str, **more: Any) -> dict[str, Any]:
    return {"at": at(seconds).isoformat(), "event": event, **more}


def told(story: Story) -> list[tuple[float | None, str]]:
    return [((step.at - NOON).total_seconds() if step.at else None, step.what) for step in story.steps]


def of_handler(name: str, state: str, **changed: Any) -> dict[str, Any]:
    """A step as `job_steps` returns it."""
    ended = at(3) if state in ("done", "failed") else None
    return {
        "name": name, "number": 1, "kind": "step", "state": state, "value": None, "cut": False, "failures": 0,
        "last_error": None, "began_at": at(1), "ended_at": ended, "until": None, "signal": None, "jobs": None,
        "jobs_all": None, "failed": None, "steps_all": 1, **changed,
    }  # fmt: skip
