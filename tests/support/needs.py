"""Reads the state of a dependency, lets time pass for it, and admits its jobs."""

from supervisor.core.model.outcome import Outcome, Unavailable
from supervisor.needs import needs
from tests.support.database import Database


def look(db: Database) -> int:
    """Check all gates as a supervisor does; how many jobs were admitted."""
    return int(db.value("select let_in from supervisor.pass_gates('-infinity', 1000)"))


def later(db: Database, seconds: float) -> None:
    """Let time pass for all needs, and for the notes about them."""
    for table, columns in {
        "need": ("since", "closed_at", "held_until", "ok_at", "stage_at", "noted_at"),
        "need_job": ("since", "first_at", "began_at", "not_before"),
        "gate_note": ("at",),
    }.items():
        moved = ", ".join(f"{column} = {column} - make_interval(secs => {seconds})" for column in columns)
        db.execute(f"update supervisor.{table} set {moved}")


def state(db: Database) -> str | None:
    found = needs(db.connect())
    return found[0].state if found else None


def reported(name):
    """The reason with which a worker settles a job whose handler has raised Unavailable."""
    return Outcome.from_exception(Unavailable(name)).sql_reason
