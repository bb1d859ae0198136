"""Puts the commands together.

Each command imports what it needs inside its function. This keeps `--help`, completion and the answer to a
mistyped option fast.

Elsewhere: errors and exit codes (root.py).
"""

from collections.abc import Callable, Sequence

import typer

from supervisor.core.control.job_commands import COMMANDS
from supervisor.tools.cli import debezium as debezium_commands
from supervisor.tools.cli import inbox as inbox_commands
from supervisor.tools.cli import keys as key_commands
from supervisor.tools.cli import limits as limit_commands
from supervisor.tools.cli import needs as need_commands
from supervisor.tools.cli import outbox as outbox_commands
from supervisor.tools.cli import paused_kinds as kind_commands
from supervisor.tools.cli import quarantine, root, schedule_backfill, schedule_skip
from supervisor.tools.cli import schedules as schedule_commands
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
from supervisor.tools.cli.jobs import list_, show
from supervisor.tools.cli.mcp import mcp_command
from supervisor.tools.cli.migrate import migrate
from supervisor.tools.cli.queues import list_ as list_queues
from supervisor.tools.cli.queues import pause, resume, set_, unset
from supervisor.tools.cli.relay import consume, relay
from supervisor.tools.cli.service import run as run_service
from supervisor.tools.cli.slots import slots
from supervisor.tools.cli.stack import stack
from supervisor.tools.cli.status import status
from supervisor.tools.cli.steps import answer, discard, hand_on, send, signal, unreceived
from supervisor.tools.cli.story import story
from supervisor.tools.cli.try_job import try_

app = root.new_app()
jobs = typer.Typer(name="jobs", no_args_is_help=True, help="Inspect, retry, cancel, edit and delete jobs.")

queues = typer.Typer(
    name="queues",
    no_args_is_help=True,
    help="Pause and resume queues, and set their concurrency and rate limits.",
)

_commands: tuple[Callable[..., None], ...] = (
    run_service, migrate, database, enqueue, signal, status, slots, doctor, check, dashboard, relay, consume, drain,
    demo, mcp_command(app), files,
)  # fmt: skip
for _command in _commands:
    app.command()(_command)
app.command("try")(try_)
jobs.command("list")(list_)
for _command in (show, story, logs, stack, send, unreceived, hand_on, discard, answer, correct, failures):
    jobs.command()(_command)
for _command_class in COMMANDS:
    jobs.command(_command_class.name)(build_bulk_command(_command_class))
app.add_typer(jobs)
outbox = typer.Typer(
    name="outbox",
    no_args_is_help=True,
    help="Inspect outbox events, replay or drop parked events, and set up Debezium.",
)
outbox.command("list")(outbox_commands.list_)
for _command in (outbox_commands.status, outbox_commands.replay, outbox_commands.drop):
    outbox.command()(_command)
for _command in (debezium_commands.debezium, debezium_commands.switch):
    outbox.command()(_command)
app.add_typer(outbox)

inbox = typer.Typer(name="inbox", no_args_is_help=True, help="Replay events that a consumer has parked.")
inbox.command()(inbox_commands.replay)
app.add_typer(inbox)
schedules = typer.Typer(
    name="schedules", no_args_is_help=True, help="List, add, pause, run and change the schedules of periodic jobs."
)
schedules.command("list")(schedule_commands.list_)
schedules.command("set")(schedule_commands.set_)
for _command in (schedule_commands.add, schedule_commands.remove):
    schedules.command()(_command)
for _command in (schedule_commands.pause, schedule_commands.resume, schedule_commands.run, schedule_commands.unset):
    schedules.command()(_command)
schedules.command()(schedule_backfill.backfill)
schedules.command()(schedule_skip.skip)
app.add_typer(schedules)
queues.command("list")(list_queues)
queues.command("set")(set_)
_commands = (pause, resume, unset)
for _command in _commands:
    queues.command()(_command)
app.add_typer(queues)
kinds = typer.Typer(
    name="kinds", no_args_is_help=True, help="Pause and resume all jobs of one kind, or end its quarantine."
)
for _command in (kind_commands.pause, kind_commands.resume, kind_commands.paused, quarantine.end_quarantine):
    kinds.command()(_command)
app.add_typer(kinds)
needs = typer.Typer(
    name="needs",
    no_args_is_help=True,
    help="List unavailable dependencies (needs=), and pause or resume the jobs that use them.",
)
needs.command("list")(need_commands.list_)
needs.command("close")(need_commands.close)
needs.command("open")(need_commands.open_)
app.add_typer(needs)
limits = typer.Typer(name="limits", no_args_is_help=True, help="Change the limit of a key for queued jobs.")
limits.command("set")(limit_commands.set_)
app.add_typer(limits)

keys = typer.Typer(
    name="keys", no_args_is_help=True, help="List encryption keys, and re-encrypt stored data with a new key."
)
keys.command("list")(key_commands.list_)
keys.command()(key_commands.reencrypt)
app.add_typer(keys)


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
