"""A handler's parameters as a supervisor stores them, so that a correction can be checked without the handler.

Always true: the stored form refuses no value that the handler's own `enqueue` would have written.

Elsewhere: the check in SQL (check_arguments in functions/083_edit_job.sql).
"""

from types import NoneType, UnionType
from typing import Any, Final, Union, get_args, get_origin

from supervisor.model.signature import Signature

_JSON_TYPES: Final = (
    (str, "string"), (int, "integer"), (float, "number"), (bool, "boolean"), (NoneType, "null"), (list, "array"),
    (dict, "object"),
)  # fmt: skip


def parameters_of(signature: Signature) -> dict[str, dict[str, Any]]:
    """Return for each parameter whether it is `required`, and its `types` in JSON; None if these are not certain.

    It is `plain` if it takes every value of these types.
    """
    found = {}
    for name, field in signature.fields.items():
        info = signature.model.model_fields[field]
        types = None if info.metadata else _types(info.annotation)  # a validator may take any type
        found[name] = {"required": name in signature.required and info.is_required(), "types": types}
        found[name]["plain"] = types is not None and not {"array", "object"} & {*types}
    return found


def _types(annotation: object) -> list[str] | None:
    members = get_args(annotation) if get_origin(annotation) in (Union, UnionType) else (annotation,)
    words = [word for one in members for known, word in _JSON_TYPES if (get_origin(one) or one) is known]
    return words if len(words) == len(members) else None
