"""Gives a step's function the values of start hooks, for parameters whose default is `hook.provided`.

Always true: an argument that the workflow passes wins. The values are not compared in a replay, and a finished step
starts no lazy hook.

Elsewhere: declaring hooks (core/model/hooks.py); calling them (service/worker/hooks/running_hooks.py).
"""

from collections.abc import Callable, Mapping
from functools import partial
from types import FunctionType
from typing import Any

from supervisor.core.model.annotations import inspect_signature
from supervisor.core.model.hooks import Provided, StartHook
from supervisor.workflows.host import Host


def hooks_needed_by(function: Callable[..., Any], positional_count: int) -> dict[str, StartHook[Any]]:
    """Return the hooks for the parameters of *function* that *positional_count* arguments leave open."""
    if type(function) is FunctionType and not function.__dict__:  # reading a signature is slow
        defaults = (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
        if Provided not in map(type, defaults):
            return {}
    try:
        parameters = inspect_signature(function).parameters.values()
    except TypeError, ValueError:  # a function written in C
        return {}
    return {
        parameter.name: parameter.default.hook
        for position, parameter in enumerate(parameters)
        if type(parameter.default) is Provided
        and (
            parameter.kind is parameter.KEYWORD_ONLY
            or (parameter.kind is parameter.POSITIONAL_OR_KEYWORD and position >= positional_count)
        )
    }


def bind_hook_values(host: Host, function: Callable[..., Any], values: Mapping[str, Any]) -> Callable[..., Any]:
    """Bind *values* to *function*. A wrapper that runs it in a thread stays outermost, for `StepAttempt` to detect."""
    return host.wrap_threaded_function(
        function, lambda sync_function, *args: sync_function(*args, **values)
    ) or partial(function, **values)
