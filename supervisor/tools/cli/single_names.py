"""Warns when an option that takes one name is given what looks like a list, as in `--queue mail,billing`.

Names may contain commas and spaces, so the command still uses the text as one name.
"""

import re
from typing import Any, Final

from supervisor.tools.cli.error_report import print_notice

_SINGLE_NAME_PARAMETERS: Final = ("queue", "kind", "ignore_kind", "need", "remove")
_LIST_PATTERN: Final = re.compile(r"[\w.:-]+(?:(?: *[,;|] *| +)[\w.:-]+)+")


def warn_of_lists(ctx: Any) -> None:
    """Print a warning for each such value among the parsed parameters of a command."""
    for parameter in ctx.command.params:
        if parameter.name not in _SINGLE_NAME_PARAMETERS:
            continue
        parsed = ctx.params.get(parameter.name)
        for value in parsed if isinstance(parsed, list | tuple) else [parsed]:
            if isinstance(value, str) and _LIST_PATTERN.fullmatch(value):
                option = parameter.opts[0] if parameter.opts[0].startswith("-") else parameter.name.upper()
                print_notice(f"{option} takes one name, so {value!r} is not read as a list")
