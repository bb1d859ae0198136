"""The parameters of a Django or Celery task, and how a call of `args` and `kwargs` fits them.

A decorator may add, remove or convert arguments, so a task has two lists of parameters: those of the *outermost*
callable, which receives the call, and those of the function that the user has written.

Always true: only names and counts are compared, never types. Only the outermost callable can refuse a call.

Elsewhere: reading and writing a task's payload (task_signature.py).
"""

import inspect
from collections.abc import Callable, Collection, Mapping, Sequence
from inspect import Parameter
from types import FunctionType
from typing import Any, Final

from supervisor.core.model.annotations import inspect_signature
from supervisor.core.model.hooks import Provided, StartHook
from supervisor.core.model.keys import Arguments, arguments_of_call
from supervisor.errors import InvalidJob

_MAX_NAME_CHARS: Final = 100


class ParameterList:
    """The parameters of one callable, without the first *skipped* positional ones, which its framework supplies."""

    def __init__(self, signature: inspect.Signature, skipped: int) -> None:
        parameters = [
            parameter
            for index, parameter in enumerate(signature.parameters.values())
            if index >= skipped or parameter.kind >= Parameter.VAR_POSITIONAL
        ]
        kinds = {parameter.name: parameter.kind for parameter in parameters}
        self.positional = [name for name, kind in kinds.items() if kind <= Parameter.POSITIONAL_OR_KEYWORD]
        self.keywords = {
            name for name, kind in kinds.items() if kind in (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
        }
        self.takes_any_count = Parameter.VAR_POSITIONAL in kinds.values()
        self.takes_any_name = Parameter.VAR_KEYWORD in kinds.values()
        named = [parameter for parameter in parameters if parameter.name in {*self.positional, *self.keywords}]
        self.required = [parameter.name for parameter in named if parameter.default is Parameter.empty]
        self.defaults = {
            parameter.name: None if parameter.default is Parameter.empty else parameter.default for parameter in named
        }

    def takes_keyword(self, name: str) -> bool:
        """Whether an argument can be passed by this *name*."""
        return self.takes_any_name or name in self.keywords

    def surplus(self, args: Sequence[object], names: Collection[str]) -> str | None:
        """Describe an argument of the call for which there is no parameter."""
        count = len(args)
        if count > len(self.positional) and not self.takes_any_count:
            return "too many positional arguments"
        for name in names:
            if name not in self.keywords:
                if not self.takes_any_name:
                    return f"got an unexpected keyword argument {name[:_MAX_NAME_CHARS]!r}"
            elif name in self.positional[:count]:
                return f"multiple values for argument {name!r}"
        return None

    def missing(self, args: Sequence[object], names: Collection[str]) -> str | None:
        """Describe a required parameter for which the call has no argument."""
        passed = {*self.positional[: len(args)], *self.keywords.intersection(names)}
        return next((f"missing a required argument: {name!r}" for name in self.required if name not in passed), None)

    def problem(self, args: Sequence[object], names: Collection[str]) -> str | None:
        """Describe why Python would refuse the call."""
        return self.missing(args, names) or self.surplus(args, names)


def _takes_anything(*args: object, **kwargs: object) -> None: ...


def own_signature(function: Callable[..., Any]) -> inspect.Signature | None:
    """The signature that Python enforces for *function*. None for a proxy, or a function that states another one."""
    if type(function) is not FunctionType or hasattr(function, "__signature__"):
        return None
    return inspect_signature(function, follow_wrapped=False)


class TaskParameters:
    """The parameters of the task *function*. *outermost* is the signature that receives its calls, if that is known.

    Attributes:
        outermost, written: The two lists of parameters.
        arguments: What key templates can refer to.
        positions: The index in `args` of each parameter that has one.
        provided: The start hooks whose values the task takes, by parameter.
    """

    def __init__(self, function: Callable[..., Any], outermost: inspect.Signature | None, skipped: int = 0) -> None:
        try:
            inspect_signature(function)
        except TypeError, ValueError:  # some built-in functions have no signature
            function = _takes_anything
        self.written = ParameterList(inspect_signature(function), skipped)
        self.outermost = ParameterList(outermost or inspect_signature(_takes_anything), skipped)
        self.arguments: Arguments = arguments_of_call(function, skipped)
        is_same_count = len(self.written.positional) == len(self.outermost.positional)
        written_names = self.written.positional if self.outermost.takes_any_count or is_same_count else ()
        self.positions = {
            name: index for names in (written_names, self.outermost.positional) for index, name in enumerate(names)
        }
        self._has_open_decorator = self.outermost.takes_any_count and hasattr(function, "__wrapped__")
        is_wrapped = outermost is None or self._has_open_decorator
        # A decorator that supplies an argument may shift the others. A call that passes all of these rules that out.
        self._required_for_positions = [name for name in self.written.required if is_wrapped and name in self.positions]
        self.provided: Mapping[str, StartHook[Any]] = {
            name: default.hook
            for name, default in self.written.defaults.items()
            # isinstance() would load a default that is a lazy object.
            if type(default) is Provided and name in self.written.keywords and self.outermost.takes_keyword(name)
        }

    def has_parameter(self, name: str) -> bool:
        return name in self.written.defaults or name in self.outermost.defaults

    def by_name(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        """The arguments of a call under the names of their parameters."""
        return {name: args[index] for name, index in self.positions.items() if index < len(args)} | dict(kwargs)

    def with_arguments(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], named: Mapping[str, Any]
    ) -> tuple[list[Any], dict[str, Any]]:
        """Return the call with the *named* arguments. One that is passed by position keeps its position.

        Raises InvalidJob if a decorator seems to supply an argument, which may have shifted that position.
        """
        passed = self.by_name(args, kwargs).keys() | named.keys()
        if args and not passed.issuperset(self._required_for_positions):
            for name in named.keys() - kwargs.keys():
                if self.positions.get(name):
                    raise InvalidJob(
                        "arguments",
                        f"the task has a decorator, so the position of {name!r} is unknown: change args or kwargs",
                    )
        args, kwargs = list(args), dict(kwargs)
        for name in sorted(named, key=lambda name: self.positions.get(name, 0)):
            index = self.positions.get(name)
            is_keyword = name in self.outermost.keywords or (
                self.outermost.takes_any_name and name in self.written.keywords
            )
            if index is not None and (index < len(args) or (index == len(args) and not is_keyword)):
                args[index : index + 1] = [named[name]]
            else:
                kwargs[name] = named[name]
        return args, kwargs

    def document(self) -> dict[str, Any]:
        """The parameters as a supervisor stores them, for `has_arguments` in SQL.

        That filter selects jobs to delete, so behind a decorator it trusts a position only if no shift seems possible.
        """
        if self._has_open_decorator:
            own, written = self.outermost.positional, self.written.positional
            positions = self.positions if written[: len(own)] == own else {name: own.index(name) for name in own}
            return {"positions": positions, "required": [name for name in written if name not in self.provided]}
        return {"positions": self.positions, "required": self._required_for_positions}
