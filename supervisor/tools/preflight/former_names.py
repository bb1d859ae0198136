"""Finds a name that two steps with different oldest names have or had, by reading the source of a handler.

A run stops at the second of these steps. A replay may not come that far, because it ends at the last stored step.

Always true: no code of the application is run. Only names that are written out are seen, in the handler and in the
functions of the application that it names.
"""

import ast
from collections import defaultdict
from collections.abc import Callable
from functools import cache
from types import FunctionType
from typing import Any, Final

from supervisor.core.model.handler import Handler
from supervisor.core.model.sources import sources_of
from supervisor.tools.preflight.findings import Incompatibility

_NAMED_STEP_METHODS: Final = frozenset(
    ("step", "step_transaction", "sleep", "sleep_until", "gather", "wait_for", "receive")
)


def step_name_conflict_of(handler: Handler[...]) -> Incompatibility | None:
    """The finding for *handler*, or for the function of the task that it runs."""
    conflict = find_step_name_conflict(handler.fn)
    if conflict is None and handler.written is not handler.fn and type(handler.written) is FunctionType:
        in_task = find_step_name_conflict(handler.written)
        return in_task and in_task._replace(rule="shared_in_task")
    return conflict


@cache
def find_step_name_conflict(function: Callable[..., Any]) -> Incompatibility | None:
    """The finding for a handler in which two such steps would share what is stored under one name."""
    steps_by_stored_name: defaultdict[str, set[str]] = defaultdict(set)
    oldest: dict[str, str] = {}
    for call in (node for _, tree in sources_of(function) for node in ast.walk(tree)):
        if (
            isinstance(call, ast.Call)
            and isinstance(call.func, ast.Attribute)
            and call.func.attr in _NAMED_STEP_METHODS
        ):
            keywords = {keyword.arg: keyword.value for keyword in call.keywords}
            for name in _string_literals(call.args[0] if call.args else keywords.get("name")):
                former_names = _string_literals(keywords.get("formerly"))
                if former_names:
                    oldest.setdefault(name, former_names[0])
                for stored_name in (name, *former_names):
                    steps_by_stored_name[stored_name].add(name)
    for stored_name, names in steps_by_stored_name.items():
        if len({oldest.get(name, name) for name in names}) > 1:
            return Incompatibility(
                "shared", f"{' and '.join(map(repr, sorted(names)))} are both stored as {stored_name!r}"
            )
    return None


def _string_literals(node: ast.expr | None) -> list[str]:
    items = node.elts if isinstance(node, ast.List | ast.Tuple) else [node]
    return [item.value for item in items if isinstance(item, ast.Constant) and isinstance(item.value, str)]
