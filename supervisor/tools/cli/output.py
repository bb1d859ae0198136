"""Prints the results of commands: tables for people, one JSON document for programs.

Only the result goes to stdout. Progress, questions and errors go to stderr.

Always true: text from the database is never read as markup or as the code of an emoji, and its control
characters never reach the terminal.
"""

import json
import os
import re
import sys
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, date, datetime
from typing import Any, NoReturn

import typer
from rich import box
from rich.console import Console
from rich.table import Table
from rich.text import Text

from supervisor.core.runtime.formatting import ago, clean, count, first_line, format_duration, rate
from supervisor.core.runtime.suggestions import as_typed
from supervisor.tools.cli.fitted_table import FittedTable

# Commands use these functions of other modules through this one.
__all__ = ["ago", "as_typed", "clean", "count", "first_line", "format_duration", "rate"]

STYLES = {
    "queued": "cyan",
    "waiting": "magenta",
    "running": "blue",
    "done": "green",
    "dead": "bold red",
    "cancelled": "yellow",
    "ready": "green",
    "draining": "yellow",
    "lost": "bold red",
}
_PIPE_WIDTH = 200


class _Console(Console):
    def render_str(self, text: str, **options: Any) -> Text:
        return super().render_str("\n".join(map(clean, as_typed(text).split("\n"))), **options)

    def print(self, *objects: Any, **options: Any) -> None:
        try:
            super().print(*objects, **options)
        except BrokenPipeError:  # rich before 13.8 does not call on_broken_pipe
            exit_on_broken_pipe()

    def on_broken_pipe(self) -> None:
        exit_on_broken_pipe()


def exit_on_broken_pipe() -> NoReturn:
    """End without an error after the reader of stdout has closed it, as in `supervisor jobs list | head`."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    raise typer.Exit(0)


def console(*, stderr: bool = False) -> Console:
    """A console on stdout or stderr. If that is no terminal, lines are wide and contain no escape codes."""
    stream = sys.stderr if stderr else sys.stdout
    width = None if has_width_limit(stderr=stderr) else _PIPE_WIDTH
    return _Console(file=stream, width=width, highlight=False, markup=False, emoji=False)


def has_width_limit(*, stderr: bool = False) -> bool:
    """Whether lines must fit a screen: the stream is a terminal, or COLUMNS is set."""
    return (sys.stderr if stderr else sys.stdout).isatty() or bool(os.environ.get("COLUMNS"))


def fit_column(text: str, indent: int, width: int) -> str:
    """*text* for a column that begins at *indent*. It is wrapped only if lines must fit a screen."""
    text = clean(as_typed(text))
    return wrap_with_hanging_indent(text, indent, width) if has_width_limit() else text


def wrap_with_hanging_indent(text: str, indent: int, width: int) -> str:
    """*text* in lines for a column that begins at *indent*. Words stay whole, and `commands` can be copied."""
    unbreakable = re.sub(r"`[^`]*`", lambda command: _protect_spaces(command[0], width), text)
    head, *continuations = textwrap.wrap(
        unbreakable, max(1, width - indent), break_long_words=False, break_on_hyphens=False
    ) or [""]
    return "\n".join([head, *(" " * min(indent, width - len(line)) + line for line in continuations)]).replace(
        "\0", " "
    )


def _protect_spaces(command: str, width: int) -> str:
    """*command* with NUL for each space at which it must not be wrapped.

    Only a query that fits no line may be wrapped, between a function's arguments. Its first line then cannot run alone.
    """
    is_long_query = command.startswith("`select ") and len(command) > width
    protected, *words = command.split(" ")
    for word in words:
        is_after_argument = protected.endswith(",") and protected.count("(") > protected.count(")")
        is_in_quotes = protected.count("'") % 2 or protected.count('"') % 2
        separator = " " if is_long_query and is_after_argument and not is_in_quotes else "\0"
        protected += separator + word
    return protected


def print_json(document: Mapping[str, Any]) -> None:
    """Print the whole result as one JSON document on one line."""
    try:
        ascii_only = (
            sys.stdout.encoding or "utf-8"
        ).lower() != "utf-8"  # as in a pipe on Windows; JSON is read as UTF-8
        sys.stdout.write(json.dumps(document, ensure_ascii=ascii_only, default=_json_default) + "\n")
        sys.stdout.flush()
    except BrokenPipeError:
        exit_on_broken_pipe()


def print_outcome(document: Mapping[str, Any], text: str, *, as_json: bool, changed: object = True) -> None:
    """Print what a command has done: *document* for --json, or else *text*, in yellow if nothing has *changed*."""
    if as_json:
        print_json(document)
    else:
        console().print(text, style="green" if changed else "yellow")


def print_json_with_list(document: Mapping[str, Any], name: str, items: Iterable[Mapping[str, Any]]) -> None:
    """Like `print_json`, with one more member: a list of *items* that is too long to build in memory."""
    try:
        sys.stdout.write(json.dumps({**document, name: []}).removesuffix("]}"))
        for index, item in enumerate(items):
            sys.stdout.write(f"{', ' if index else ''}{json.dumps(item)}")
        sys.stdout.write("]}\n")
        sys.stdout.flush()
    except BrokenPipeError:
        exit_on_broken_pipe()


def _json_default(value: object) -> object:
    if isinstance(value, datetime):
        return value.astimezone(UTC).isoformat()
    return value.isoformat() if isinstance(value, date) else str(value)


def cell(value: object, style: str = "") -> Text:
    """A cell of a table. None is shown as a dash."""
    return Text("-", style="dim") if value is None else Text(clean(value), style=style)


def status_cell(status: str) -> Text:
    """A status or state in its colour."""
    return Text(clean(status), style=STYLES.get(status, ""))


def table(title: str, columns: Sequence[str], *, right: Sequence[str] = (), fold: Sequence[str] = ()) -> Table:
    """An empty table. Columns in *right* are aligned to the right; those in *fold* may take several lines."""
    new_table = FittedTable(title=title, title_justify="left", title_style="bold", box=box.SIMPLE_HEAD, pad_edge=False)
    for name in columns:
        new_table.add_column(
            name,
            justify="right" if name in right else "left",
            no_wrap=name not in fold,
            overflow="fold" if name in fold else "ellipsis",
        )
    return new_table
