"""The signature of a Django or Celery task, whose payload is a call: {"args": [7], "kwargs": {"lang": "en"}}.

| the call                                             | a worker                                         |
|------------------------------------------------------|--------------------------------------------------|
| lacks an argument                                    | calls the task, which fails with TypeError       |
| has a surplus argument                               | puts the job back for a worker with other code   |
| has one, and did not fit its producer's code either  | calls the task (UNFIT_CALL_HEADER)               |
| is a Celery task's                                   | always calls the task, as Celery's worker does   |

Always true: `encode` never refuses a payload of `args` and `kwargs` because of the task's parameters.

Elsewhere: comparing a call with the parameters (task_parameters.py); the handlers that wrap tasks (django/running.py,
celery/handlers.py).
"""

import dataclasses
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache
from typing import Any, ClassVar, Self

from supervisor.core.model.hooks import StartHook
from supervisor.core.model.inherited import UNFIT_CALL_HEADER, has_marker
from supervisor.core.model.job import Job
from supervisor.core.model.keys import Arguments
from supervisor.core.model.payload import JsonText
from supervisor.core.model.signature import SIGNATURE_ATTRIBUTE, Mismatch, Signature, read_signature
from supervisor.core.model.task_parameters import TaskParameters
from supervisor.errors import UnknownArguments


@cache
def _fields_of(envelope: Callable[..., object]) -> dict[str, Any]:
    signature = read_signature("task", envelope)
    return {field.name: getattr(signature, field.name) for field in dataclasses.fields(signature)}


@dataclass(frozen=True, slots=True)
class TaskSignature(Signature):
    """The signature of a task. Its inherited attributes describe the *envelope*: the top-level keys of the payload."""

    parameters: TaskParameters

    @classmethod
    def of(cls, kind: str, envelope: Callable[..., object], parameters: TaskParameters) -> Self:
        """The signature of a task whose payload has the parameters of the function *envelope* as its keys."""
        fields: dict[str, Any] = {**_fields_of(envelope), "kind": kind}
        return cls(**fields, parameters=parameters)

    def assign_to(self, wrapper: Callable[..., object]) -> None:
        """Make this the signature of the handler that is going to be built from *wrapper*."""
        setattr(wrapper, SIGNATURE_ATTRIBUTE, self)

    @property
    def defaults(self) -> dict[str, Any]:
        """The task's parameters and the envelope's keys, each with its default value; None if it has none."""
        return self.parameters.written.defaults | self.parameters.outermost.defaults | {"args": [], "kwargs": {}}

    @property
    def arguments(self) -> Arguments:
        """The task's parameters, with their positions."""
        return self.parameters.arguments

    def by_name(self, payload: dict[str, Any]) -> dict[str, Any]:
        """Return *payload*, and also its arguments under the names of their parameters."""
        return self.parameters.by_name(*call_in(payload)) | payload

    def is_same_call(self, text: str, other_text: str) -> bool:
        """Whether two stored payloads pass the same values, by position or by name."""

        def values_in(payload_text: str) -> tuple[dict[str, Any], list[Any]]:
            args, kwargs = call_in(Signature.bind(self, payload_text, None))
            return self.parameters.by_name(args, kwargs), [*args[len(self.parameters.positions) :]]

        return values_in(text) == values_in(other_text)

    def task_document(self) -> dict[str, Any]:
        """The task's parameters, as SQL reads them."""
        return self.parameters.document()

    def encode(self, values: Mapping[str, object]) -> JsonText:
        """Return the payload for *values*, which may have both the envelope's keys and arguments by name."""
        envelope = {name: value for name, value in values.items() if name in self.fields}
        if named := {name: value for name, value in values.items() if name not in self.fields}:
            envelope = {"args": [], "kwargs": {}, **envelope, **self.place(envelope, named)}
        return Signature.encode(self, envelope)

    def place(self, kept: Mapping[str, Any], new: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return *new* with the arguments that it names moved into `args` or `kwargs`."""
        parameters = self.parameters
        others = {name: value for name, value in new.items() if not parameters.has_parameter(name)}
        payload = {"args": [], "kwargs": {}, **kept, **others}
        args, kwargs = payload["args"], payload["kwargs"]
        if not (isinstance(args, list | tuple) and isinstance(kwargs, Mapping)):
            return others  # the envelope's model refuses them
        for name in others.keys() - self.fields.keys():
            if name in kwargs or parameters.written.takes_any_name:
                del others[name]
        if not (named := {name: value for name, value in new.items() if name not in others}):
            return new
        new_args, new_kwargs = parameters.with_arguments(args, kwargs, named)
        return others | {key: value for key, value in (("args", new_args), ("kwargs", new_kwargs)) if value}

    def refusal(self, values: Mapping[str, Any]) -> str | None:
        """Why the outermost callable would refuse the call."""
        return self.parameters.outermost.problem(*call_in(values))

    def mismatch(self, text: str, headers: str = "{}") -> Mismatch | None:
        """How the call in the payload *text* differs from the task's parameters."""
        return self._mismatch_of(Signature.bind(self, text, None), headers)

    def _mismatch_of(self, values: Mapping[str, Any], headers: str) -> Mismatch | None:
        if reason := self.refusal(values):
            return Mismatch("fails", reason)
        outermost = self.parameters.outermost
        passes_arguments_on = outermost.takes_any_count or outermost.takes_any_name
        if passes_arguments_on and (reason := self.parameters.written.problem(*call_in(values))):
            return Mismatch("may_fail", reason)
        return None


@dataclass(frozen=True, slots=True)
class DjangoTaskSignature(TaskSignature):
    """The signature of a task that waits for other code, and takes the values of start hooks, as a handler does."""

    copies_timeouts: ClassVar[bool] = True

    def __post_init__(self) -> None:
        object.__setattr__(self, "provided", self.parameters.provided)

    def bind(
        self,
        text: str | bytes,
        job: Job | None,
        hook_values: Mapping[StartHook[Any], Any] | None = None,
        headers: str = "{}",
    ) -> dict[str, Any]:
        """Return the keyword arguments for the task's wrapper. `provided` has the values of start hooks."""
        values = Signature.bind(self, text, job)
        surplus = self.parameters.outermost.surplus(values["args"], values["kwargs"])
        if surplus is not None and (job is None or UNFIT_CALL_HEADER not in job.headers):
            raise UnknownArguments(self.kind, surplus)
        if self.provided and hook_values is not None:
            passed = self.parameters.by_name(*call_in(values))
            # A hook has no value if its module was imported after the worker had started.
            values["provided"] = {
                name: hook_values[hook]
                for name, hook in self.provided.items()
                if name not in passed and hook in hook_values
            }
        return values

    def _mismatch_of(self, values: Mapping[str, Any], headers: str) -> Mismatch | None:
        outermost, call = self.parameters.outermost, call_in(values)
        may_wait = not has_marker(headers, UNFIT_CALL_HEADER) and not outermost.missing(*call)
        if may_wait and (reason := outermost.surplus(*call)):
            return Mismatch("waits", reason)
        return TaskSignature._mismatch_of(self, values, headers)


def call_in(payload: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any]]:
    """The `args` and `kwargs` of a task's *payload*."""
    return payload.get("args") or [], payload.get("kwargs") or {}
