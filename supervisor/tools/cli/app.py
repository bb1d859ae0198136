"""Puts the commands together.

A command imports heavy modules, such as the settings or the service, inside its function. This keeps `--help`,
completion and the answer to a mistyped option fast.

Elsewhere: errors and exit codes (root.py).
"""

from collections.abc import Callable, Sequence

import typer

from supervisor.core.control.job_commands import COMMANDS
from supervisor.tools.cli import (
    debezium,
    inbox,
    jobs,
    keys,
    limits,
    needs,
    outbox,
    paused_kinds,
    queues,
    root,
    schedules,
    steps,
)
from supervisor.tools.cli.addresses import move_urls_to_environment
from supervisor.tools.cli.bulk_command import build_bulk_command
from supervisor.tools.cli.check import check
from supervisor.tools.cli.correct import correct
from supervisor.tools.cli.dashboard import dashboard
from supervisor.tools.cli.database import database
from supervisor.tools.cli.demo import demo
from supervisor.tools.cli.doctor import doctor
from supervisor.tools.cli.drain import drain
from supervisor.tools.cli.enqueue import enqueue
from supervisor.tools.cli.failures import failures
from supervisor.tools.cli.files import files
from supervisor.tools.cli.job_logs import logs
from supervisor.tools.cli.mcp import mcp_command
from supervisor.tools.cli.migrate import migrate
from supervisor.tools.cli.relay import consume, relay
from supervisor.tools.cli.schedule_backfill import backfill
from supervisor.tools.cli.schedule_skip import skip
from supervisor.tools.cli.service import run as run_service
from supervisor.tools.cli.slots import slots
from supervisor.tools.cli.stack import stack
from supervisor.tools.cli.status import status
from supervisor.tools.cli.story import story
from supervisor.tools.cli.try_job import try_
from supervisor.tools.cli.workflows import workflows

app = root.new_app()


def _add_commands(group: typer.Typer, commands: Sequence[Callable[..., None]]) -> None:
    """Add each function under its name: `list_` becomes `list`, and `hand_on` becomes `hand-on`."""
    for command in commands:
        group.command(command.__name__.removesuffix("_").replace("_", "-"))(command)


def _add_group(name: str, summary: str, commands: Sequence[Callable[..., None]]) -> None:
    group = typer.Typer(name=name, no_args_is_help=True, help=summary)
    _add_commands(group, commands)
    app.add_typer(group)


_add_commands(app, [run_service, migrate, database, enqueue, steps.signal, status, slots, doctor, check, dashboard])
_add_commands(app, [relay, consume, drain, demo, mcp_command(app), files, try_, workflows])
_add_group(
    "jobs",
    "Inspect, retry, cancel, edit and delete jobs.",
    [
        *(jobs.list_, jobs.show, story, logs, stack),
        *(steps.send, steps.unreceived, steps.hand_on, steps.discard, steps.answer),
        *(correct, failures, *map(build_bulk_command, COMMANDS)),
    ],
)
_add_group(
    "outbox",
    "Inspect outbox events, replay or drop parked events, and set up Debezium.",
    [outbox.list_, outbox.status, outbox.replay, outbox.drop, debezium.debezium, debezium.switch],
)
_add_group("inbox", "Replay events that a consumer has parked.", [inbox.replay])
_add_group(
    "schedules",
    "List, add, pause, run and change the schedules of periodic jobs.",
    [
        *(schedules.list_, schedules.set_, schedules.add, schedules.remove),
        *(schedules.pause, schedules.resume, schedules.run, schedules.unset, backfill, skip),
    ],
)
_add_group(
    "queues",
    "Pause and resume queues, and set their concurrency and rate limits.",
    [queues.list_, queues.set_, queues.pause, queues.resume, queues.unset],
)
_add_group(
    "kinds",
    "Pause and resume all jobs of one kind, or end its quarantine.",
    [paused_kinds.pause, paused_kinds.resume, paused_kinds.paused, paused_kinds.end_quarantine],
)
_add_group(
    "needs",
    "List unavailable dependencies (needs=), and pause or resume the jobs that use them.",
    [needs.list_, needs.close, needs.open_],
)
_add_group("limits", "Change the limit of a key for queued jobs.", [limits.set_])
_add_group("keys", "List encryption keys, and re-encrypt stored data with a new key.", [keys.list_, keys.reencrypt])
root.finalize_commands(app)


def main(args: Sequence[str] | None = None, program: str = "supervisor") -> None:
    """Run a command and exit.

    Args:
        args: The command-line arguments; those of this process if not given.
        program: What the user has typed before them.
    """
    move_urls_to_environment()
    root.main(app, args, program)


def run(args: Sequence[str] | None, program: str) -> int:
    """Run one command and return its exit code. See `main`."""
    return root.run(app, args, program)
