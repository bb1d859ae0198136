"""The filter as options of the command line.

Always true: an invalid name, key, status or length of time is refused before the command connects to the database.

Elsewhere: the conditions (core/control/selection.py).
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from inspect import Parameter, Signature, signature
from typing import Annotated, Any

import typer

from supervisor.core.control.selection import CONDITIONS, STATUSES, Selection, parse_filter_values, status_choices
from supervisor.core.model.options import OPTIONS
from supervisor.core.runtime.durations import parse_seconds
from supervisor.errors import InvalidJob
from supervisor.tools.cli.error_report import print_notice, read_option, usage_error


def option_of(name: str) -> str:
    """The option for the condition *name*. One that `supervisor enqueue` has too is typed as it is there."""
    return OPTIONS[name].cli_flag if name in OPTIONS else "--" + name.replace("_", "-")


def filter_options(statuses: tuple[str, ...]) -> Iterator[Parameter]:
    """A parameter for each condition, for a command that reaches jobs with these *statuses*."""
    for name, condition in CONDITIONS.items():
        flags = [option_of(name)]
        text = condition.help + (" Repeatable." if condition.many else "")
        if name == "status":
            flags = [*flags, "-s"]
            text = f"{', '.join(status_choices(statuses))}; repeatable."
        option = typer.Option(*flags, metavar=condition.metavar, help=text)
        # Always a list, so that a repeated option is noticed.
        annotation = Annotated[list[str] | None, option, condition]
        yield Parameter(name, Parameter.POSITIONAL_OR_KEYWORD, default=None, annotation=annotation)


def with_filter_options(command: Callable[..., None]) -> Callable[..., None]:
    """Give *command* the options of the filter. It takes them as `**filters`."""
    *own_parameters, _ = signature(command, eval_str=True).parameters.values()
    vars(command)["__signature__"] = Signature([*filter_options(STATUSES), *own_parameters])
    return command


def selection_from_options(
    options: Mapping[str, Any], select: Callable[[dict[str, Any]], Selection], *, strict: bool = False
) -> Selection:
    """What *select* makes of those *options* that are conditions. *strict* refuses tags that could mean "either"."""
    texts: dict[str, Any] = {}
    for name, condition in CONDITIONS.items():
        if not (values := options[name]):
            continue
        texts[name] = values if condition.many else values[-1]
        if not condition.many and len(set(values)) > 1:
            problem = f"is given {len(values)} times, but takes one value: run the command once for each"
            raise usage_error(option_of(name), problem)
    if strict and any("," in tag for tag in texts.get("tags", ())):
        raise usage_error(
            "--tag", "takes no comma: repeat --tag for jobs that have all tags, or run the command once for each tag"
        )
    with as_usage_error():
        selection = select(parse_filter_values(texts))
    if len(tags := selection.conditions.get("tags", ())) > 1:
        print_notice(f"only jobs that have all {len(tags)} tags match: {' and '.join(tags)}")
    return selection


@contextmanager
def as_usage_error() -> Iterator[None]:
    """Report a condition that is refused under the name of its option."""
    try:
        yield
    except InvalidJob as error:
        if error.field not in CONDITIONS:
            raise
        raise usage_error(option_of(error.field), error.reason) from None


def parse_duration(name: str, text: str, max_s: float) -> float:
    """The length of time *text* in seconds, as given to the option *name*."""

    value: float = read_option(name, text, parse_seconds)
    if value > max_s:
        raise usage_error(name, f"is longer than {max_s:g} seconds")
    return value
