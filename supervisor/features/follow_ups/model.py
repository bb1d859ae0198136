"""Decides whether a job's failure handler (`when_dead`) and child jobs follow the current rules or those of 0.3.0.

Under the current rules, a failure handler is treated as a compensation: it holds the keys of the failed job, and the
child jobs are cancelled for it. In 0.3.0 it was an ordinary job. Workers declare which rules apply to each kind.

Elsewhere: the same decision in SQL (`keeps_follow_ups` in sql/lookups.sql).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from supervisor import compatibility

if TYPE_CHECKING:
    from supervisor.model.declared_handler import Handler

COMPAT_POINT: Final = "follow_ups"
"""The name of this behaviour in compatibility.py."""


def keeps_follow_ups(handler: Handler[...]) -> bool:
    """Whether the jobs of *handler* have the rules of release 0.3.0."""
    handlers = [handler] if handler.when_dead is None else [handler, handler.when_dead]
    return compatibility.is_kept(COMPAT_POINT) and not any(map(uses_later_option, handlers))


def declaration(handler: Handler[...]) -> dict[str, Any] | None:
    """The row of the table `follow_up` for *handler*, or None if it needs none."""
    # `follow_up` describes the job for `when_dead`, and `alert` the job for `on_failure`.
    row = dict(handler.follow_up or {}) | ({} if handler.alert is None else {"on_failure": handler.alert})
    if handler.compensations:
        from supervisor.model.sources import fixed_step_names

        row["compensates"] = sorted(handler.compensations)
        row["steps_only"] = sorted(fixed_step_names(handler.written).intersection(handler.compensations))
        row["needs_result"] = sorted(
            name for name, compensation in handler.compensations.items() if not compensation.accepts_missing_result
        )
        with_child = {name for name, compensation in handler.compensations.items() if compensation.child_name}
        with_union = {name for name, compensation in handler.compensations.items() if compensation.has_union_result}
        if with_child or with_union:
            row |= {"wants_child": sorted(with_child), "wants_kind": sorted(with_child | with_union)}
    if handler.is_workflow and handler.when_dead is not None:
        row["asks"] = True
    if (
        handler.pass_on_priority
        and handler.when_dead
        and (handler.compensations or not handler.when_dead._has_priority)
    ):
        row["pass_on_priority"] = True
    if compatibility.is_kept(COMPAT_POINT) or compatibility.release_from_environment():
        # Otherwise the database's default is right.
        row["as_0_3"] = keeps_follow_ups(handler)
    return row or None


def supervisor_declaration(handler: Handler[...]) -> dict[str, Any]:
    """Wrap `declaration` for inclusion in what a supervisor declares about *handler*, and add its version."""
    row = declaration(handler) or {}
    if handler.is_workflow or handler.version is not None:
        row["version"] = handler.version or 1
    return {"when_dead": row} if row else {}


def uses_later_option(handler: Handler[...]) -> bool:
    """Whether *handler* declares something that release 0.3.0 did not have."""
    options = (handler.version, handler.steps, handler.progress_timeout, handler.task_rules)
    return handler.main_thread or bool(handler.isolated) or any(option is not None for option in options)
