"""Puts the commands together, and handles errors, exit codes and secrets for all of them.

Each command imports what it needs inside its function. This keeps `--help`, completion and the answer to a
mistyped option fast.

Always true: an expected failure prints one line on stderr and sets its exit code (runtime/exit_codes.py). It never
prints a traceback.
"""

import inspect
import io
import sys
from collections.abc import Callable, Sequence
from typing import Annotated, Any

import typer

from supervisor.cli import debezium as debezium_commands
from supervisor.cli import keys as key_commands
from supervisor.cli import needs as need_commands
from supervisor.cli import outbox as outbox_commands
from supervisor.cli import schedules as schedule_commands
from supervisor.cli.addresses import hide_addresses
from supervisor.cli.bulk_command import command
from supervisor.cli.check import check
from supervisor.cli.correct import correct
from supervisor.cli.dashboard import dashboard
from supervisor.cli.database import database
from supervisor.cli.demo import demo
from supervisor.cli.doctor import doctor
from supervisor.cli.drain import drain
from supervisor.cli.enqueue import enqueue
from supervisor.cli.env_files import CommandWithEnvFile, GroupWithEnvFile
from supervisor.cli.error_report import report, report_fault, say
from supervisor.cli.failures import failures
from supervisor.cli.files import files
from supervisor.cli.job_logs import logs
from supervisor.cli.jobs import list_, show
from supervisor.cli.mcp import mcp_command
from supervisor.cli.migrate import migrate
from supervisor.cli.queues import list_ as list_queues
from supervisor.cli.queues import pause, resume, set_, unset
from supervisor.cli.relay import consume, relay
from supervisor.cli.service import run as run_service
from supervisor.cli.slots import slots
from supervisor.cli.stack import stack
from supervisor.cli.status import status
from supervisor.cli.steps import answer, hand_on, send, signal, unreceived
from supervisor.cli.story import story
from supervisor.cli.try_job import try_
from supervisor.control.job_commands import COMMANDS
from supervisor.errors import SupervisorError
from supervisor.runtime import exit_codes
from supervisor.runtime.secrets import mask

_SECTIONS = {
    "Run jobs": ("run", "enqueue", "try", "demo"),
    "Inspect jobs": ("status", "jobs", "dashboard", "doctor", "mcp"),
    "Control jobs": ("queues", "schedules", "needs", "signal", "slots", "drain"),
    "Events and brokers": ("outbox", "relay", "consume"),
    "Database and installation": ("check", "migrate", "database", "keys", "files"),
}
"""The commands as `--help` lists them."""


class _CommandLine(GroupWithEnvFile):
    def list_commands(self, ctx: Any) -> list[str]:
        return sorted(self.commands, key=[name for names in _SECTIONS.values() for name in names].index)

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """Find the command. If the user has left out its group, as in `supervisor retry`, suggest the full name."""
        name = args[0]
        if name not in self.commands and not ctx.resilient_parsing:
            groups = [group for group, one in self.commands.items() if name in getattr(one, "commands", ())]
            if groups:
                meant = " or ".join(f"'{group} {name}'" for group in groups)
                ctx.fail(f"No such command {name!r}. Did you mean {meant}?")
        return super().resolve_command(ctx, args)


app = typer.Typer(
    name="supervisor",
    cls=_CommandLine,
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
)
jobs = typer.Typer(name="jobs", no_args_is_help=True, help="Inspect, retry, cancel, edit and delete jobs.")

queues = typer.Typer(
    name="queues",
    no_args_is_help=True,
    help="Pause and resume queues, and set their concurrency and rate limits.",
)

# The base of the parser's errors. It is click's in older releases of typer, and typer's own in newer ones.
_ParserError: Any = [base for base in typer.BadParameter.__mro__ if hasattr(base, "format_message")][-1]


def _version(wanted: bool) -> None:
    if wanted:
        from supervisor import __version__

        typer.echo(f"pg-supervisor {__version__}")
        raise typer.Exit


@app.callback()
def _root(
    version: Annotated[
        bool, typer.Option("--version", callback=_version, is_eager=True, help="Print the version.")
    ] = False,
) -> None:
    """A job queue and workflow engine on PostgreSQL. Jobs commit with your data, and a supervisor runs them."""


_commands: tuple[Callable[..., None], ...] = (
    run_service, migrate, database, enqueue, signal, status, slots, doctor, check, dashboard, relay, consume, drain,
    demo, mcp_command(app), files,
)  # fmt: skip
for _command in _commands:
    app.command()(_command)
app.command("try")(try_)
jobs.command("list")(list_)
for _command in (show, story, logs, stack, send, unreceived, hand_on, answer, correct, failures):
    jobs.command()(_command)
for _kind in COMMANDS:
    jobs.command(_kind.name)(command(_kind))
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
schedules = typer.Typer(
    name="schedules", no_args_is_help=True, help="List, add, pause, run and change the schedules of periodic jobs."
)
schedules.command("list")(schedule_commands.list_)
schedules.command("set")(schedule_commands.set_)
for _command in (schedule_commands.add, schedule_commands.remove):
    schedules.command()(_command)
for _command in (schedule_commands.pause, schedule_commands.resume, schedule_commands.run, schedule_commands.unset):
    schedules.command()(_command)
app.add_typer(schedules)
queues.command("list")(list_queues)
queues.command("set")(set_)
_commands = (pause, resume, unset)
for _command in _commands:
    queues.command()(_command)
app.add_typer(queues)
needs = typer.Typer(
    name="needs",
    no_args_is_help=True,
    help="List unavailable dependencies (needs=), and pause or resume the jobs that use them.",
)
needs.command("list")(need_commands.list_)
needs.command("close")(need_commands.close)
needs.command("open")(need_commands.open_)
app.add_typer(needs)
keys = typer.Typer(
    name="keys", no_args_is_help=True, help="List encryption keys, and re-encrypt stored data with a new key."
)
keys.command("list")(key_commands.list_)
keys.command()(key_commands.reencrypt)
app.add_typer(keys)


def _help_of(function: Callable[..., Any] | None) -> str:
    """The docstring with each paragraph on one line. Typer would keep its line ends, also on a narrow terminal."""
    return "\n\n".join(" ".join(paragraph.split()) for paragraph in (inspect.getdoc(function) or "").split("\n\n"))


def _complete() -> None:
    """Give each command its help, its section of the list of commands, and the option --env-file."""
    section = {name: title for title, names in _SECTIONS.items() for name in names}
    for one in app.registered_commands:
        assert one.callback is not None
        one.rich_help_panel = section[one.name or one.callback.__name__]
        one.cls, one.help = CommandWithEnvFile, _help_of(one.callback)
    for group in app.registered_groups:
        assert group.typer_instance is not None
        group.rich_help_panel = section[str(group.typer_instance.info.name)]
        group.cls = GroupWithEnvFile
        for one in group.typer_instance.registered_commands:
            one.cls, one.help = CommandWithEnvFile, _help_of(one.callback)


_complete()


def main(words: Sequence[str] | None = None, program: str = "supervisor") -> None:
    """Run a command and exit.

    Args:
        words: The words of the command line; those of this process if not given.
        program: What the user has typed before them.
    """
    hide_addresses()
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors == "strict":
        sys.stdout.reconfigure(errors="backslashreplace")  # a pipe on Windows has a code page with few characters
    sys.exit(run(words, program))


def run(words: Sequence[str] | None, program: str) -> int:
    """Run one command and return its exit code. See `main`."""
    try:
        # On Windows, typer would replace $NAME, %NAME%, ~ and * in each word, even in a payload.
        code = app(args=words, prog_name=program, standalone_mode=False, windows_expand_args=False)
        sys.stdout.flush()
        return code if isinstance(code, int) else exit_codes.OK
    except _ParserError as error:
        if type(error).__name__ == "NoArgsIsHelpError":  # the help has been printed
            return exit_codes.USAGE
        command = getattr(getattr(error, "ctx", None), "command_path", program)
        text = " ".join(error.format_message().replace("Value error, ", "").split())
        say(f"{mask(text)} (see `{command} --help`)")
        return exit_codes.USAGE
    except typer.Abort:
        say("nothing was done")
        return exit_codes.FAILED
    except KeyboardInterrupt:
        return exit_codes.INTERRUPTED
    except SupervisorError as error:
        return report(error)
    except Exception:
        return report_fault()
