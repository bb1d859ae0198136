"""Makes docs/reference/cli.md from the objects that parse the command line and print `--help`.

Always true: nothing is formatted by typer or rich, so the page does not depend on a terminal. The objects are those of
the release of typer in constraints.txt.
"""

import inspect
from collections.abc import Iterator
from enum import Enum, EnumType
from pathlib import Path
from statistics import mode
from typing import Any, Final, Literal, get_args, get_origin

import typer.main

from manual.pages import anchor
from manual.reference import markdown
from supervisor.tools.cli.app import app
from supervisor.tools.cli.help_page import EXAMPLES

_INTRODUCTION: Final = """\
This page lists every command with its arguments and options. `supervisor COMMAND --help` prints the same text. For
common tasks, see [Troubleshooting](../troubleshooting.md). The rules for commands include the
[exit codes](commands.md#exit-codes)."""
_EVERYWHERE: Final = ("--database", "--env-file")
_SHARED: Final = {
    "Common options": ("--database-url", "--schema", "--json", "--dry-run", "--yes", "--plan", "--by", "--unique-key"),
    "Job filters": (
        "--queue", "--kind", "--key", "--tag", "--waits-for", "--step", "--need", "--parent", "--descendants-of",
        "--failure", "--compensation",
        "--older-than", "--within", "--payload-contains", "--error-contains", "--arguments",
    ),
}  # fmt: skip
"""The options that the page describes once, by heading. A command that describes one differently keeps its own row."""


def commands() -> dict[str, Any]:
    """Each command and each group of commands, by the words that call it, in the order of `--help`."""

    def below(words: str, command: Any) -> Iterator[tuple[str, Any]]:
        yield words, command
        for name in command.list_commands(None) if hasattr(command, "commands") else ():
            if not command.commands[name].hidden:
                yield from below(f"{words} {name}", command.commands[name])

    return dict(below("supervisor", typer.main.get_command(app)))


def _help(command: Any) -> str:
    return inspect.cleandoc(command.help or "").partition("\f")[0].replace("\b\n", "").replace("\\[", "[")


def _value(parameter: Any) -> str:
    """What stands for the value of *parameter* in a command line."""
    if parameter.param_type_name == "argument":
        return str(parameter.metavar or parameter.name.upper()).strip("[].")
    kind = parameter.type_descriptor.annotation
    if get_origin(kind) is list:
        [kind] = get_args(kind)
    if get_origin(kind) is Literal:
        return "|".join(get_args(kind))
    if isinstance(kind, EnumType):
        return "|".join(one.value for one in kind.__members__.values())  # type: ignore[var-annotated]
    return str(parameter.metavar or {int: "N", float: "NUMBER", Path: "PATH"}.get(kind, "TEXT"))


def _usage(words: str, command: Any) -> str:
    arguments = []
    for one in command.params:
        if one.param_type_name == "argument":
            value = _value(one) + ("..." if one.nargs == -1 else "")
            arguments.append(value if one.required else f"[{value}]")
    return " ".join([words, "[OPTIONS]", *(["COMMAND"] if hasattr(command, "commands") else arguments)])


def _row(parameter: Any) -> tuple[str, str]:
    if parameter.param_type_name == "argument":
        names = f"`{_value(parameter)}`"
    else:
        value = "" if parameter.is_flag or parameter.count else f" {_value(parameter)}"
        names = ", ".join(f"`{name}{value}`" for name in [*parameter.opts, *parameter.secondary_opts])
    said = [markdown.inline((parameter.help or "").replace("\\[", "["))]
    declared = parameter.type_descriptor.parameter_info
    least, most = declared.min, declared.max
    if least is not None or most is not None:
        said.append(
            f"At most {most}." if least is None else f"At least {least}." if most is None else f"{least} to {most}."
        )
    default = parameter.default.value if isinstance(parameter.default, Enum) else parameter.default
    if isinstance(parameter.show_default, str):
        said.append(f"Default: {markdown.inline(parameter.show_default)}.")
    elif parameter.show_default and isinstance(default, str | int | float) and default is not False and default != "":
        said.append(f"Default: `{parameter.opts[0] if default is True else default}`.")
    if parameter.envvar:
        said.append(f"Variable: `{parameter.envvar}`.")
    if parameter.required and parameter.param_type_name == "option":
        said.append("Required.")
    return names, " ".join(filter(None, said))


def _options(command: Any, shared: dict[str, list[tuple[str, str]]]) -> list[str]:
    """The table of the command's own options, and a line that names its options from each table in *shared*."""
    own = {_row(one): one.opts[0] for one in command.params if not one.hidden and one.opts[0] not in _EVERYWHERE}
    lines = []
    for heading, rows in shared.items():
        if names := [f"`{own.pop(row)}`" for row in rows if row in own]:
            lines.append(f"[{heading}](#{anchor(heading)}): {', '.join(names)}.")
    return [markdown.table(("argument or option", "meaning"), own), *lines]


def document() -> str:
    """The text of docs/reference/cli.md."""
    (_, root), *others = commands().items()
    rows = [
        (f"[`{words}`](#{anchor(words)})", markdown.inline(_help(one).partition("\n\n")[0])) for words, one in others
    ]
    parts = [
        _INTRODUCTION,
        markdown.table(("command", "what it does"), rows),
        "## Options of every command",
        markdown.table(
            ("option", "meaning"),
            [*(_row(one) for one in root.params if one.opts[0] in _EVERYWHERE), ("`--help`, `-h`", "Print the help.")],
        ),
        "Use these options without a command:",
        markdown.table(("option", "meaning"), [_row(one) for one in root.params if one.opts[0] not in _EVERYWHERE]),
    ]
    options = [one for _, command in others for one in command.params]
    shared = {
        heading: [mode(_row(one) for one in options if one.opts[0] == name) for name in names]
        for heading, names in _SHARED.items()
    }
    for heading, table in shared.items():
        parts += [
            f"## {heading}",
            "Each command lists those that it accepts.",
            markdown.table(("option", "meaning"), table),
        ]
    for words, command in others:
        parts += [
            f"{'#' * len(words.split())} `{words}`",
            markdown.code("text", _usage(words, command)),
            *markdown.paragraphs(_help(command), "text"),
            *_options(command, shared),
        ]
        if examples := EXAMPLES.get(words.partition(" ")[2]):
            parts.append(markdown.code("text", "\n".join(f"{words} {one}".rstrip() for one in examples)))
    return markdown.page("Command line", "the help of the commands", parts)
