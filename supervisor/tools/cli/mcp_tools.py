"""Describes commands as tools for assistants: which ones, their arguments, and the words of a call.

    function of a command --signature--> model of its arguments --> JSON Schema, for the assistant
                                                |
    arguments of a call ------------------------'--------------> words of the command line

Always true: what a tool can do is what its command does. A value of an argument is never read as an option.

Elsewhere: the server (mcp.py); the size of answers (mcp_answers.py).
"""

import inspect
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from types import UnionType
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin

import typer
from pydantic import BaseModel, ConfigDict, Field, StrictFloat, StrictInt, create_model
from typer.models import ArgumentInfo, ParameterInfo

from supervisor.core.control.job_commands import COMMANDS
from supervisor.core.control.selection import Condition

READ_COMMANDS: Final = (
    "status", "doctor", "jobs list", "jobs show", "jobs story", "jobs logs", "jobs stack", "jobs failures",
    "workflows", "queues list", "schedules list", "needs list", "outbox status", "outbox list",
)  # fmt: skip
WRITE_COMMANDS: Final = (
    *(f"jobs {command.name}" for command in COMMANDS),
    "queues pause", "queues resume", "queues set", "queues unset",
    "schedules pause", "schedules resume", "schedules run", "schedules backfill", "schedules set", "schedules unset",
    "needs close", "needs open", "outbox replay", "outbox drop",
)  # fmt: skip
_MAX_CHARS: Final = 10_000
_UNSTORABLE_CHARS: Final = re.compile(r"[\x00\ud800-\udfff]")
_HIDDEN_PARAMETERS: Final = frozenset(
    {"database_url", "schema", "as_json", "yes", "dry_run", "plan", "by", "decrypt", "fail_on", "quiet"}
)
"""Parameters that the server sets, or that have no use in an answer."""


@dataclass(frozen=True, slots=True)
class CommandTool:
    """A command as a tool.

    Attributes:
        command: Its words, such as "jobs retry".
        text: What it does.
        arguments: The model of its arguments.
        options: The option of each argument; None for a positional one.
        has_yes_option: Whether it asks for a confirmation that --yes gives.
        has_by_option: Whether it stores who gave the command.
        has_plan_option: Whether its dry run can write down what it has shown, with --plan.
    """

    command: str
    text: str
    arguments: type[BaseModel]
    options: Mapping[str, str | None]
    has_yes_option: bool
    has_by_option: bool
    has_plan_option: bool

    @property
    def name(self) -> str:
        """The name of the tool."""
        return self.command.replace(" ", "_").replace("-", "_")

    @property
    def makes_changes(self) -> bool:
        """Whether the command changes something."""
        return self.command in WRITE_COMMANDS

    def command_line(self, arguments: Mapping[str, Any]) -> list[str]:
        """The words of the command line for a call. Raises ValueError for arguments that do not fit."""
        validated = self.arguments.model_validate(
            {name: value for name, value in arguments.items() if value is not None}
        )
        if "job_id" in self.options and len(validated.model_fields_set & {"job_id", "unique_key"}) != 1:
            raise ValueError("give either job_id or unique_key")
        args, positional = self.command.split(), list[str]()
        for name, option in self.options.items():
            if name not in validated.model_fields_set:
                continue
            value = getattr(validated, name)
            _check_values(name, value if isinstance(value, list) else [value])
            if option is None:
                positional += map(str, value if isinstance(value, list) else [value])
            elif isinstance(value, bool):
                args += [option] if value else []
            else:
                args += [f"{option}={member}" for member in (value if isinstance(value, list) else [value])]
        return [*args, "--json", "--", *positional]


def _check_values(name: str, values: list[Any]) -> None:
    """Raise ValueError for values that no command line or no column can hold."""
    for value in values:
        if isinstance(value, int) and value.bit_length() > 63:
            raise ValueError(f"{name}: is too large")
        if isinstance(value, str) and len(value) > _MAX_CHARS:
            raise ValueError(f"{name}: is too long, the limit is {_MAX_CHARS} characters")
        if isinstance(value, str) and (match := _UNSTORABLE_CHARS.search(value)):
            raise ValueError(f"{name}: holds the character {match[0]!a}, which PostgreSQL cannot store")


def build_tools(app: typer.Typer, commands: tuple[str, ...]) -> list[CommandTool]:
    """The tools for these *commands* of *app*."""
    functions = dict(_functions(app))
    return [_tool(command, functions[command]) for command in commands]


def _functions(app: typer.Typer, prefix: str = "") -> Iterator[tuple[str, Callable[..., Any]]]:
    """The functions of all commands, by their words."""
    for info in app.registered_commands:
        assert info.callback is not None
        yield prefix + (info.name or info.callback.__name__.replace("_", "-")), info.callback
    for group in app.registered_groups:
        assert group.typer_instance is not None
        yield from _functions(group.typer_instance, f"{prefix}{group.typer_instance.info.name} ")


def _tool(command: str, function: Callable[..., Any]) -> CommandTool:
    fields: dict[str, Any] = {}
    options: dict[str, str | None] = {}
    parameters = inspect.signature(function, eval_str=True).parameters
    for name, parameter in parameters.items():
        if name in _HIDDEN_PARAMETERS:
            continue
        annotation, info, *metadata = get_args(parameter.annotation)
        assert isinstance(info, ParameterInfo)
        default = None if name == "job_id" and "unique_key" in parameters else parameter.default
        fields[name] = (
            _condition_type(metadata[0])
            if metadata and isinstance(metadata[0], Condition)
            else _argument_type(annotation),
            Field(
                ... if default is inspect.Parameter.empty else default,
                alias=name.removesuffix("_"),
                description=info.help,
                ge=info.min,
                le=info.max,
                json_schema_extra=_drop_null_default,
            ),
        )
        declarations = (info.default, *(info.param_decls or ()))  # typer keeps the first word as `default`
        long_flag = next((flag for flag in declarations if isinstance(flag, str) and flag.startswith("--")), None)
        options[name] = None if isinstance(info, ArgumentInfo) else long_flag or "--" + name.replace("_", "-")
    model = create_model(command, __config__=ConfigDict(extra="forbid"), **fields)
    text = " ".join((inspect.getdoc(function) or "").split())
    return CommandTool(command, text, model, options, "yes" in parameters, "by" in parameters, "plan" in parameters)


def _condition_type(condition: Condition) -> Any:
    """The type of an argument of the filter. An id or a length of time may be a number."""
    if condition.many:
        return _argument_type(list[str])
    return str if condition.parse is str else StrictInt | StrictFloat | str


def _argument_type(annotation: Any) -> Any:
    """The type of an argument, without None, and with the values of an enumeration instead of its members."""
    if get_origin(annotation) in (Union, UnionType):
        [annotation] = (member for member in get_args(annotation) if member is not type(None))
    if isinstance(annotation, type) and issubclass(annotation, Enum):
        return Literal[tuple(str(member.value) for member in annotation)]
    return Annotated[annotation, Field(min_length=1)] if get_origin(annotation) is list else annotation


def _drop_null_default(schema: dict[str, Any]) -> None:
    if schema.get("default", ...) is None:
        del schema["default"]
