"""Refuses an option that takes one value, but is given several. The parser would use only the last one."""

import copy
from typing import Any


def refuse_repeated_options(command: Any, ctx: Any, args: list[str]) -> None:
    """Fail with a usage error if *args* give different values to such an option of *command*."""
    single_options = [
        parameter for parameter in command.params if parameter.param_type_name == "option" and not parameter.multiple
    ]
    collecting = copy.copy(command)
    collecting.params = [copy.copy(parameter) for parameter in command.params]
    for original, parameter in zip(command.params, collecting.params, strict=True):
        if original in single_options:
            parameter.multiple = True
    values, _, _ = collecting.make_parser(ctx).parse_args(args=list(args))
    for option in single_options:
        given = values.get(option.name)
        if not isinstance(given, list) or len(set(given)) < 2 or ctx.resilient_parsing:
            continue
        if option.secondary_opts:
            ctx.fail(f"{option.opts[0]} and {option.secondary_opts[0]} exclude each other: give one of them")
        ctx.fail(f"{max(option.opts, key=len)} is given {len(given)} times, but takes one value: give it once")
