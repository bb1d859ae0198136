"""What a worker declares to the database about the failure handlers of each kind (sql/when_dead.sql)."""

from typing import Any

lazy from supervisor.core.model.declared_handler import Handler
lazy from supervisor.core.model.sources import fixed_step_names


def declaration(handler: Handler[...]) -> dict[str, Any] | None:
    """The row of the table `follow_up` for *handler*, or None if it needs none."""
    row = dict(handler.follow_up or {}) | ({} if handler.alert is None else {"on_failure": handler.alert})
    if handler._is_saga:
        row["compensates"] = sorted(handler.compensations)
        row["steps_only"] = sorted(fixed_step_names(handler.written).intersection(handler.compensations))
        row["needs_result"] = sorted(
            name for name, compensation in handler.compensations.items() if not compensation.accepts_missing_result
        )
        with_child = {name for name, compensation in handler.compensations.items() if compensation.child_name}
        with_union = {name for name, compensation in handler.compensations.items() if compensation.has_union_result}
        if with_child or with_union:
            row |= {"wants_child": sorted(with_child), "wants_kind": sorted(with_child | with_union)}
    if handler.pass_on_priority and handler.when_dead and (handler._is_saga or not handler.when_dead._has_priority):
        row["pass_on_priority"] = True
    return row or None


def supervisor_declaration(handler: Handler[...]) -> dict[str, Any]:
    """Wrap `declaration` for inclusion in what a supervisor declares about *handler*, and add its version."""
    row = declaration(handler) or {}
    if handler.is_workflow or handler.version is not None:
        row["version"] = handler.version or 1
    return {"when_dead": row} if row else {}
