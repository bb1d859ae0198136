"""`@workflow`: a strict handler with safe defaults, for functions that have steps.

Elsewhere: its rules for steps (durable/calls/step.py) and transactions (worker/job_services.py); `compensate`
(compensation.py); the types of `job` (job_views.py).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Unpack, cast

from supervisor.errors import InvalidHandler
from supervisor.model.compensation import declare_compensations
from supervisor.model.handler import Handler, HandlerDecorator, HandlerOptions, handler


def workflow(
    kind: str,
    *,
    compensate: Mapping[str, Callable[..., Any]] | None = None,
    keep_payload: bool = True,
    **options: Unpack[HandlerOptions],
) -> HandlerDecorator:
    """Declare a function, `def` or `async def`, as a workflow: a job that records its steps, and resumes after them.

    This is `handler` with `replay="strict"` and two more rules. `job.transaction()`, `job_session` and `job_atomic` are
    allowed only inside a step. And a step fails if its recorded result would have another type than its function
    returned, so a lambda cannot be a step. See docs/durable.md.

    Args:
        kind: A stable name, stored in each job.
        compensate: For the name of a step, the function that reverses it. When the workflow is dead or cancelled, a job
            of the kind "KIND.compensate" calls these functions for the finished steps, the latest first.
        keep_payload: Whether the history keeps the arguments and step results of a finished workflow. This overrides
            `SUPERVISOR_KEEP_PAYLOAD`.
        options: The options of `handler`, except those for batches.

    Raises:
        InvalidHandler: The function, a compensation or an option cannot be used.
    """
    if callable(kind):
        raise InvalidHandler(getattr(kind, "__name__", "?"), 'give it a name: @workflow("some.kind")')
    given: dict[str, Any] = {**options}
    if given.get("replay") == "inferred" or given.get("steps") is False or given.get("batch") is not None:
        raise InvalidHandler(kind, 'a workflow cannot have `batch`, `steps=False` or `replay="inferred"`: use @handler')
    if compensate and given.get("when_dead") is not None:
        raise InvalidHandler(kind, "give `compensate` or `when_dead`, not both. For an alert, use `on_failure`")

    def declare(fn: Callable[..., Any]) -> Handler[...]:
        made: Handler[...] = handler(kind, **{**given, "replay": "strict"})(fn)
        made.is_workflow, made.keep_payload = True, bool(keep_payload)
        if compensate:
            declare_compensations(made, compensate)
        return made

    return cast(HandlerDecorator, declare)
