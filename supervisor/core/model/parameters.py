"""Describes a handler's parameters for the database, so that an edited payload can be validated without the handler.

Always true: the description accepts every value that the handler's own `enqueue` could have written.

Elsewhere: the check in SQL (check_arguments in functions/083_edit_job.sql); comparing two versions of a
handler (tools/preflight/signatures.py).
"""

import dataclasses
from types import NoneType, UnionType
from typing import Any, Final, Union, cast, get_args, get_origin

from pydantic import BaseModel

from supervisor.core.model.batch import BatchSignature
from supervisor.core.model.signature import Signature
lazy from supervisor.core.model.task_parameters import TaskParameters
lazy from supervisor.core.model.task_signature import TaskSignature

_JSON_TYPES: Final = (
    (str, "string"), (int, "integer"), (float, "number"), (bool, "boolean"), (NoneType, "null"), (list, "array"),
    (dict, "object"),
)  # fmt: skip


def parameters_of(signature: Signature) -> dict[str, dict[str, Any]]:
    """Return for each parameter whether it is `required`, and its JSON `types` (None if they are uncertain).

    A parameter is `plain` if it accepts every value of those types. The entry `args` of a task also describes the
    task's own parameters.
    """
    parameters: dict[str, dict[str, Any]] = {}
    for name, field in signature.fields.items():
        info = signature.model.model_fields[field]
        types = None if info.metadata else _types(info.annotation)  # a validator may take any type
        parameters[name] = {"required": name in signature.required and info.is_required(), "types": types}
        parameters[name]["plain"] = types is not None and not {"array", "object"} & {*types}
    if document := signature.task_document():
        parameters["args"]["task"] = document
        parameters["args"]["call"] = call_of(cast("TaskSignature", signature).parameters)
    return parameters


def item_fields_of(signature: Signature) -> dict[str, dict[str, Any]]:
    """Return for each field of a batch handler's item whether it is `required`. Empty for other handlers."""
    if not isinstance(signature, BatchSignature):
        return {}
    annotation = signature.item_signature.model.model_fields["item"].annotation
    item: Any = get_origin(annotation) or annotation
    if dataclasses.is_dataclass(item):
        required = {
            field.name: field.default is dataclasses.MISSING and field.default_factory is dataclasses.MISSING
            for field in dataclasses.fields(item)
            if field.init
        }
    elif isinstance(item, type) and issubclass(item, BaseModel):
        required = {field.alias or name: field.is_required() for name, field in item.model_fields.items()}
    else:  # a TypedDict, which does not see NotRequired in a postponed annotation, or a dict
        required = {
            name: name in item.__required_keys__ and "NotRequired[" not in getattr(hint, "__forward_arg__", "")
            for name, hint in getattr(item, "__annotations__", {}).items()
        }
    return {name: {"required": is_required} for name, is_required in required.items()}


def call_of(task: TaskParameters) -> dict[str, Any]:
    """Return whether each of the `parameters` that callers of *task* pass is required, and if it `takes_any_name`."""
    passes_arguments_on = task.outermost.takes_any_count or task.outermost.takes_any_name
    own = task.written if passes_arguments_on else task.outermost
    names = dict.fromkeys([*own.defaults, *task.outermost.defaults])
    required = {*own.required, *task.outermost.required}
    return {
        "parameters": {name: name in required for name in names if name not in task.provided},
        "takes_any_name": own.takes_any_name,
    }


def _types(annotation: object) -> list[str] | None:
    members = get_args(annotation) if get_origin(annotation) in (Union, UnionType) else (annotation,)
    names = [
        name for member in members for python_type, name in _JSON_TYPES if (get_origin(member) or member) is python_type
    ]
    return names if len(names) == len(members) else None
