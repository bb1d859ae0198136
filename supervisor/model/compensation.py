"""Implements `@workflow(compensate=...)` by generating a `when_dead` handler that compensates each finished step.

Always true: a finished or interrupted step that has a compensation is never skipped silently. A gather is marked as
compensated only after all of its successful child jobs have been reversed.

Elsewhere: what a compensation means for a retry (durable/calls/undo.py); misspelled names (inline/mistakes.py).
"""

from __future__ import annotations

import inspect
import json
import math
from collections.abc import Callable, Generator, Mapping
from dataclasses import replace
from functools import partial
from types import NoneType
from typing import Any, Final, TypeAlias, cast, get_args

from supervisor.errors import InvalidHandler, InvalidStep, PayloadInvalid
from supervisor.model import signature
from supervisor.model.annotations import inspect_signature
from supervisor.model.ended import Ended, EndedJob, EndedStep
from supervisor.model.handler import Handler, handler
from supervisor.model.job import Job
from supervisor.model.outcome import InDoubt
from supervisor.model.return_values import ReturnCodec, Unstorable
from supervisor.model.steps import COMPENSATION_SUFFIX, inside_step
from supervisor.runtime.suggestions import quoted

_Calls: TypeAlias = Generator[Any, Any, None]

_END: Final = object()
_UNDO_CHILD: Final = "reverse child job"
_SIGNATURE_HINT: Final = (
    "Write `def undo(job: Job, result: ResultType, order_id: int)`. The first parameter after the optional `job` "
    "receives the step's result. Later parameters, and all keyword-only ones, receive the workflow's arguments of "
    "the same name. For database writes, open `job.transaction()` in the function"
)


class Compensation:
    """The function that reverses the step *name* of *workflow*. Raises InvalidHandler if its signature is unusable."""

    def __init__(self, workflow: Handler[...], name: str, function: Callable[..., Any]) -> None:
        self._kind = workflow.kind
        self._name = name
        self.function = function
        arguments = workflow.signature.fields
        try:
            if not inspect.isroutine(inspect.unwrap(function)) or function.__name__ == "<lambda>":
                raise Unstorable("it must be a function, not a lambda, a partial or another object")
            declared = signature.read_signature(workflow.kind, function)
            ReturnCodec(function)  # validates the return type
            self.result_name = next((parameter for parameter in declared.positional[:1] if parameter != "item"), None)
            if unknown := sorted(declared.required - {self.result_name, "item", *arguments}):
                raise Unstorable(f"{unknown[0]!r} is not an argument of the workflow")
        except (InvalidHandler, Unstorable) as error:
            reason = getattr(error, "reason", error)
            raise InvalidHandler(workflow.kind, f"compensate[{name!r}]: {reason}. {_SIGNATURE_HINT}") from None
        self.signature = replace(declared, read_json=partial(declared.read_json, by_alias=True, by_name=True))
        used_fields = {field for parameter, field in arguments.items() if parameter in declared.fields}
        self._defaults = workflow.model.model_construct().model_dump(mode="json", by_alias=True, include=used_fields)
        result_type = self.result_name and declared.model.model_fields[declared.fields[self.result_name]].annotation
        self.accepts_missing_result = NoneType in get_args(result_type)
        """Whether the function is also called for a step that has no result."""

    def bind(self, job: Job | None, payload: Mapping[str, Any], value: object, item: object) -> dict[str, Any]:
        """Return the arguments for a step whose result is the plain JSON *value*. Raises InvalidStep."""
        available = {**self._defaults, **payload, **({} if item is None else {"item": item})}
        arguments = {name: available[name] for name in self.signature.fields if name in available}
        if self.result_name is not None and value is None and self.accepts_missing_result:
            arguments[self.result_name] = None
        # In `release(order_id)`, the parameter could mean the step's result or the workflow's argument.
        if (
            self.result_name is not None
            and arguments.setdefault(self.result_name, value) != value
            and value is not None
        ):
            reason = f"{self.result_name!r} could mean the step's result or an argument, and these differ"
        else:
            try:
                return self.signature.bind(json.dumps(arguments), job)
            except PayloadInvalid as error:
                reason = f"the recorded values do not fit: {error.reason}"
        raise InvalidStep(
            self._kind, self._name, f"{self.function.__name__} cannot compensate it: {reason}. {_SIGNATURE_HINT}"
        )

    def call(
        self, job: Job, ended: Ended, step: EndedStep, value: object, hook_values: Mapping[str, Any]
    ) -> tuple[Any, ...]:
        """Return the function and the arguments for a step of *job*. *hook_values* is keyed by hook name."""
        provided = {name: hook_values[hook.name] for name, hook in self.signature.provided.items()}
        call = inspect_signature(self.function).bind(**self.bind(job, ended.payload, value, step.item), **provided)
        return partial(self.function, **call.kwargs) if call.kwargs else self.function, *call.args


def declare_compensations(workflow: Handler[...], functions: Mapping[str, Callable[..., Any]]) -> None:
    """Declare the handler that calls *functions*, and make it the `when_dead` of *workflow*."""
    if not (
        isinstance(unchecked := cast(object, functions), Mapping) and all(isinstance(name, str) for name in unchecked)
    ):
        raise InvalidHandler(workflow.kind, 'compensate must map the names of steps to functions: {"charge": refund}')
    by_name = workflow.compensations = {
        name: Compensation(workflow, name, function) for name, function in functions.items()
    }

    def plain(job: Job, ended: Ended, **hook_values: Any) -> None:
        calls = _Rollback(by_name, job, ended, hook_values).calls()
        answer = None
        while (answer := _next_call(calls, answer)) is not _END:
            pass

    async def awaited(job: Job, ended: Ended, **hook_values: Any) -> None:
        calls = _Rollback(by_name, job, ended, hook_values).calls()
        answer = None
        while (call := _next_call(calls, answer)) is not _END:
            answer = await call

    function: Any = awaited if workflow.is_async else plain
    function.__module__ = workflow.module
    function.__qualname__ = f"{workflow.fn.__qualname__}.compensate"
    function.__signature__ = inspect.Signature([*inspect_signature(function).parameters.values()][:2])
    kind, *aliases = (name + COMPENSATION_SUFFIX for name in (workflow.kind, *workflow.aliases))
    compensation_handler = handler(
        kind, aliases=aliases, queue=workflow.queue, priority=workflow.priority, replay="strict"
    )(function)
    hooks = {hook.name: hook for compensation in by_name.values() for hook in compensation.signature.provided.values()}
    compensation_handler.signature = replace(compensation_handler.signature, provided=hooks)
    compensation_handler.keep_payload = workflow.keep_payload
    workflow._set_when_dead(compensation_handler)


class _Rollback:
    """One run of a compensation job. It yields each call of `job`, for an async handler to await."""

    def __init__(
        self, by_name: Mapping[str, Compensation], job: Job, ended: Ended, hook_values: Mapping[str, Any]
    ) -> None:
        self._compensations = by_name
        self._job = job
        self._ended = ended
        self._hook_values = hook_values
        self._children = {child.id: child for child in ended.jobs}
        self._reversed_ids: set[int] = set()

    def calls(self) -> _Calls:
        job = self._job
        for step, needs_answer in _steps_to_compensate(self._compensations, self._ended):
            if step.members is not None:
                yield from self._compensate_gather(step)
                yield job.undo(step, _nothing)
                continue
            value = (yield self._ask_operator(step.label)) if needs_answer else step.value
            if not needs_answer or value is not False:
                yield job.undo(step, *self._call(step, value))

    def _compensate_gather(self, gather: EndedStep) -> _Calls:
        members: list[int | None] = [*(gather.members or ())]
        recorded = gather.value if isinstance(gather.value, list) else []
        if isinstance(gather.value, dict):  # releases before 0.8.0 kept only the first members of a finished gather
            members += [job_id for job_id, _ in gather.value["apart"][len(members) :]]
        for index in reversed(range(max(len(members), len(recorded)))):
            if index < len(members):
                if (job_id := members[index]) is None or job_id in self._reversed_ids:
                    continue
                self._reversed_ids.add(job_id)
            results = [recorded[index][1]] if recorded else (yield from self._results_of(gather, members[index] or 0))
            for result in results:
                yield self._job.step(_UNDO_CHILD, *self._call(gather, result), item=f"{gather.label}[{index}]")

    def _results_of(self, gather: EndedStep, job_id: int) -> Generator[Any, Any, list[object]]:
        """Return the child job's result in a list, which is empty unless the job has succeeded."""
        child = self._children.get(job_id)
        if child is None or (child.status == "done" and "result" not in child.model_fields_set):
            child = EndedJob.model_validate((yield self._job._steps().outcome_of_child(job_id)))
        if child.status != "done":
            return []
        compensation = self._compensations[gather.name]
        if (
            "result" in child.model_fields_set
            or compensation.accepts_missing_result
            or compensation.result_name is None
        ):
            return [child.result]
        answer = yield self._ask_operator(f"{gather.label} (child job {job_id})")
        return [] if answer is False else [answer]

    def _ask_operator(self, label: str) -> Any:
        return self._job.step(f"result of {label}", _ask, self._job, self._ended.id, label)

    def _call(self, step: EndedStep, value: object) -> tuple[Any, ...]:
        return self._compensations[step.name].call(self._job, self._ended, step, value, self._hook_values)


def _next_call(calls: _Calls, answer: object) -> Any:
    try:
        return calls.send(answer)
    except StopIteration:
        return _END


def _nothing() -> None:
    """A gather has no effect apart from its child jobs."""


def _steps_to_compensate(by_name: Mapping[str, Compensation], ended: Ended) -> list[tuple[EndedStep, bool]]:
    """Return the steps to compensate, in order. The flag is true if an operator must supply the step's result first."""
    for step in (*ended.steps, *ended.unfinished, *ended.gathers):
        if step.has_compensation and step.name not in by_name:
            remedy = "If the step was renamed, list its former name too. Then retry this job"
            raise InvalidStep(ended.kind, step.name, f"it had a compensation that `compensate` now lacks. {remedy}")
    unfinished = [step for step in reversed(ended.unfinished) if step.name in by_name]
    gathers = [step for step in ended.gathers if step.members is not None]
    finished = sorted([*ended.steps, *gathers], key=lambda step: step.ended_s or math.inf)
    return [
        *((step, False) for step in unfinished if by_name[step.name].accepts_missing_result),
        *((step, False) for step in reversed(finished) if step.name in by_name),
        *((step, True) for step in unfinished if step.interrupted and not by_name[step.name].accepts_missing_result),
    ]


def _ask(job: Job, ended_id: int, label: str) -> Any:
    """Raise InDoubt so that an operator supplies the step's result. Return False if the step did not take effect."""
    if getattr(inside_step.get(), "has_not_happened", False):
        return False
    raise InDoubt(
        f"step {label!r} of job {ended_id} has not recorded a result, but may have taken effect. The finished steps "
        f"have been compensated. If it did not take effect, run: supervisor jobs answer {job.id} "
        f"{quoted(f'result of {label}')} --again. If it did, pass its result as JSON with --value instead, and it "
        "will be compensated too"
    )
