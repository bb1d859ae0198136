"""What `--help` shows beyond the docstring of a command: placeholders of values, groups of options, and examples."""

from collections.abc import Sequence
from typing import Any, Final

import typer

lazy from supervisor.core.control.selection import CONDITIONS
lazy from supervisor.tools.cli.selection import option_of

_MAX_UNGROUPED: Final = 10
_CONNECTION: Final = {"Database and settings": "--database-url --schema --database --env-file"}
_GROUPS: Final = {
    "run": {
        "Workers": "--processes --concurrency --prefetch --lease-s --drain-timeout-s",
        "Celery": "--celery --celery-threads",
        "Monitoring": "--health-port --name --run-dir --log-format --log-level",
    },
    "enqueue": {
        "Time": "--at --in --start-within --finish-within",
        "Attempts and timeouts": "--max-attempts --max-crashes --timeout --progress-timeout",
        "Unique jobs": "--unique-key --on-conflict --max-delay --unique-for --unique-state",
        "Order": "--ordering-key --on-dead --after --after-failed --fair-key --fair-weight",
        "Concurrency and rate limits": "--concurrency-key --concurrency-limit --rate-key --rate-limit --rate-period "
        "--rate-cost",
    },
}
"""The titles of a command's groups, each with its options. The commands with all filters also have "Filters"."""

EXAMPLES: Final = {
    "run": ("--handlers shop.jobs --migrate --reload", "--handlers shop.jobs --queues 'critical*4,default' -p 4"),
    "enqueue": (
        """email.welcome '{"user_id": 7}'""",
        "report.build --in 10m --unique-key report",
        "email.welcome --lines users.jsonl",
    ),
    "try": ("""email.welcome '{"user_id": 7}'""", """email.welcome '{"user_id": 7}' --pdb"""),
    "status": ("", "--json"),
    "workflows": ("", "order.fulfil --json"),
    "doctor": ("--quiet", "--json --fail-on problem"),
    "migrate": ("", "--sql"),
    "signal": ("""approval:17 '{"approved": true}'""",),
    "consume": ("orders.created=invoice.write --name billing --in-order",),
    "jobs list": ("--status dead", "--kind email.welcome --within 1h", """--payload-contains '{"user_id": 7}'"""),
    "jobs show": ("41", "41 --json"),
    "jobs retry": ("41 42", "41 --from charge", "--kind email.welcome --status dead --dry-run"),
    "jobs cancel": ("41", "--kind report.build --older-than 2h --dry-run"),
    "jobs reschedule": ("41 --in 6h", "--queue bulk --in 6h --dry-run"),
    "jobs delete": ("--status dead --older-than 30d --dry-run",),
    "jobs correct": ("""41 '{"email": "ann@example.com"}' --retry""",),
    "queues set": ("mail --max-running 20", "mail --rate 100/min"),
    "queues pause": ("mail",),
    "schedules add": ("report:42 report.daily --cron '0 8 * * *' --tz Asia/Tokyo", "sync sync.all --every 90m"),
    "schedules backfill": ("usage.bill 2030-02", "report.daily 2030-02-10 2030-02-14 --dry-run"),
    "schedules skip": ("--until 2030-01-31T09:00:00Z --dry-run", "--until now --prefix report:"),
    "schedules set": ("report.daily --cron '0 4 * * *'",),
}
"""The arguments of each example, by the words of its command."""


def set_metavars_and_groups(ctx: Any, parameters: Sequence[Any]) -> None:
    """Give the *parameters* of a command their placeholders and groups. Only the help reads these attributes."""
    options = [parameter for parameter in parameters if parameter.param_type_name == "option"]
    groups = dict(_GROUPS.get(_command_name(ctx), {}))
    if CONDITIONS.keys() <= {option.name for option in options}:
        groups |= {"Filters": " ".join(map(option_of, CONDITIONS))}
    if len(options) > _MAX_UNGROUPED:
        groups |= _CONNECTION
    titles = {flag: title for title, members in groups.items() for flag in members.split()}
    for option in options:
        option.rich_help_panel = titles.get(option.opts[0])
        if option.is_flag:
            option.metavar = ""  # typer would show <bool>, although a flag takes no value
        elif option.metavar is None and _describe_range(option):
            option.metavar = "NUMBER"
        elif option.metavar is None and option.multiple:
            option.metavar = "TEXT"
    for parameter in parameters:
        if range_text := _describe_range(parameter):
            # In words, and not as [1<=x<=10]. The parser has its own copy of the limits.
            parameter.help, parameter.min, parameter.max = f"{parameter.help or ''} {range_text}".strip(), None, None
        if parameter.param_type_name == "argument":
            parameter.display_type_rich = lambda ctx: None  # its name and help say more than <list[int]>
            if parameter.get_usage_pieces(ctx)[0].startswith("[["):  # only newer releases of typer add the brackets
                parameter.metavar = parameter.metavar.strip("[].")


def _describe_range(parameter: Any) -> str:
    """The numbers that *parameter* allows, as a sentence. Empty if it has no limits."""
    minimum, maximum = getattr(parameter, "min", None), getattr(parameter, "max", None)
    if maximum is None:
        return "" if minimum is None else f"At least {minimum:,}."
    return f"At most {maximum:,}." if minimum is None else f"From {minimum:,} to {maximum:,}."


def print_examples(ctx: Any) -> None:
    """Print the examples of a command. Their lines are not wrapped, so they can be copied."""
    if examples := EXAMPLES.get(_command_name(ctx)):
        typer.echo(
            "\n".join(["", " Examples:", *(f"   {ctx.command_path} {example}".rstrip() for example in examples), ""])
        )


def _command_name(ctx: Any) -> str:
    """The words of the command, without the name of the program."""
    return str(ctx.command_path).removeprefix(ctx.find_root().command_path).strip()
