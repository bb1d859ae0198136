"""Copies of tasks as they were before this worker ran any job.

A process has one instance of each task, and many tasks keep the record that they work on in `self`. Celery announces a
crash or a hard time limit in its main process, whose instances have never run. Here any worker may announce it.
"""

import copy
from collections import Counter, OrderedDict, defaultdict
from typing import Any, Final

_CONTAINERS: Final = (list, dict, set, Counter, OrderedDict, defaultdict)
"""Not their subclasses: copying one runs the application's code, which may need arguments or refuse writes."""

_states: Final[dict[str, dict[str, Any]]] = {}


def remember(app: Any) -> None:
    """Note the present attributes of the tasks of *app*."""
    copies: dict[int, Any] = {}  # many tasks may inherit one large table
    _states.update((name, _with_own_containers(_attributes_of(task), copies)) for name, task in app.tasks.items())


def copy_of(task: Any) -> Any:
    """A new instance of *task*, with nothing that a run has left in the usual one. Outside of workers, *task*."""
    if (state := _states.get(task.name)) is None:
        return task
    instance = object.__new__(task.__class__)
    vars(instance).update(_with_own_containers(state, {}))
    return instance


def _attributes_of(task: Any) -> dict[str, Any]:
    """Those of the instance, and the containers of its classes, which a run can change through `self` too."""
    inherited = {name: value for base in reversed(task.__class__.__mro__) for name, value in vars(base).items()}
    containers = {name: value for name, value in inherited.items() if _is_container(value) and name[:2] != "__"}
    return {**containers, **task.__dict__}


def _is_container(value: object) -> bool:
    return type(value) in _CONTAINERS  # isinstance() would load a lazy object


def _with_own_containers(state: dict[str, Any], copies: dict[int, Any]) -> dict[str, Any]:
    """*state* with a copy of each container. *copies* has those that were already made, by the id of the original."""
    for value in state.values():
        if _is_container(value) and id(value) not in copies:
            copies[id(value)] = copy.copy(value)
    return {name: copies.get(id(value), value) for name, value in state.items()}
