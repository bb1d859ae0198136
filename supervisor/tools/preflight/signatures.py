"""Compares the parameters of the new handlers with those that the running supervisors have declared.

During a deploy, old producers meet new workers and new producers meet old ones, even if the queue is empty now.

Always true: only names are compared, and a declaration that does not say enough leads to no finding.

Elsewhere: the declarations (core/model/parameters.py).
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from supervisor.core.db.queries.preflight import Share
from supervisor.core.model.handler import registry
from supervisor.core.model.parameters import item_fields_of, parameters_of
from supervisor.tools.preflight.findings import Findings, Incompatibility


def check_signatures(declarations: Iterable[tuple[str, Mapping[str, Any]]], share: Share) -> Findings:
    """Find the parameters that are gone or newly required. Each of *declarations* is a kind with its parameters."""
    changed: defaultdict[tuple[str, str, str], set[str]] = defaultdict(set)
    handlers = registry()
    for kind, old in declarations:
        handler = handlers.get(kind)
        if handler is None or {kind, handler.kind}.intersection(share.ignored):
            continue
        new = parameters_of(handler.signature) if handler.batch is None else item_fields_of(handler.signature)
        accepts_any_item = handler.batch is not None and not new
        if not accepts_any_item and (not share.queues or handler.queue in share.queues):
            for rule, name in _changes(old, new):
                changed["tasks" if "task" in new.get("args", {}) else "handlers", handler.kind, rule].add(name)
    findings = Findings()
    for (of, kind, rule), names in changed.items():
        findings.add(of, kind, Incompatibility(rule, ", ".join(map(repr, sorted(names)))), [])
    return findings


def _changes(old: Mapping[str, Any], new: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """The rule and the name of each changed parameter."""
    old_task, new_task = old.get("args", {}), new.get("args", {})
    if ("task" in old_task) != ("task" in new_task):
        return
    if "task" not in new_task:
        before, after = ({name: entry["required"] for name, entry in side.items()} for side in (old, new))
    elif "call" in old_task:
        before, after = old_task["call"]["parameters"], new_task["call"]["parameters"]
    else:  # a supervisor older than 0.10, which must be stopped before the upgrade
        return
    yield from (("removed", name) for name in before if name not in after)
    yield from (("required", name) for name, is_required in after.items() if is_required and not before.get(name))
