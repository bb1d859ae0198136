"""Defines which step arguments a replay compares with the recorded call.

Always true: only data is compared. Any other object, such as a client, may differ, and none of its code is run.

A digest covers every field of a dataclass, and is the same in all releases. A step also records its `Fields`, so that
a deploy or a rollback can add or remove a field that has a default.
"""

from collections.abc import Iterable, Iterator
from dataclasses import MISSING, dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID

from pydantic import BaseModel

from supervisor.core.model.ended import Ended, EndedJob, EndedStep
from supervisor.core.model.inherited import MARKERS
from supervisor.core.model.job import Job
from supervisor.core.model.new_job import NewJob
from supervisor.core.model.payload import encode_headers
from supervisor.workflows.journal.origin import part_of
from supervisor.workflows.journal.stable_repr import Repr, earlier_reprs, stable_repr

_PLAIN_TYPES: Final = frozenset({str, int, float, bool, bytes})
_SCALARS: Final = (str, int, float, bytes, Decimal, UUID, date, time, timedelta, PurePath, Enum)
_MAX_DEPTH: Final = 8
_REQUIRED_DATA_KEY: Final = ""
_NOT_DATA: Final = sentinel("_NOT_DATA")

_ADDED_IN_0_8: Final = frozenset({"ended_s", "members"})
DIGESTED_FIELDS: Final[dict[type, frozenset[str]]] = {
    Ended: frozenset(
        {"id", "kind", "status", "reason", "error", "payload", "kept_steps", "unfinished", "gathers", "jobs"}
    ),
    EndedJob: frozenset({"id", "kind", "status", "result"}),
    EndedStep: frozenset({"name", "value", "number", "item", "interrupted", "has_compensation"}) | _ADDED_IN_0_8,
}
"""The fields of this package's own models that count in a digest.

A failure handler may pass its `Ended` to a step. If a release changed that digest, a replay after an upgrade or a
rollback would find different arguments. So these lists are closed: a new field is not added to them.
"""

type Fields = dict[str, str]
"""A digest for each dataclass field that has a default, by "Class.field", and one for all other data."""
type _Defaults = dict[str, list[str]]


@dataclass(slots=True)
class _Rules:
    """How one digest is made. *show* writes data as text, and *mappings* are the types that count as a dict.

    Attributes:
        differs_in_0_7: Whether a field was met that release 0.7.0 did not have.
        as_0_7: Leave those fields out.
    """

    show: Repr
    mappings: tuple[type, ...] = (dict, frozendict)
    has_met_frozendict: bool = False
    differs_in_0_7: bool = False
    as_0_7: bool = False

    def select(self, model: type, fields: dict[str, Any]) -> dict[str, Any]:
        """Return those *fields* of an instance of *model* that count. *model* is a key of DIGESTED_FIELDS."""
        names = DIGESTED_FIELDS[model].intersection(fields)
        self.differs_in_0_7 |= not names.isdisjoint(_ADDED_IN_0_8)
        return {name: fields[name] for name in (names - _ADDED_IN_0_8 if self.as_0_7 else names)}


class Digest(str):
    """A digest that may have been different in release 0.7.0."""

    in_0_7: str | None = None


class DigestWithFields(Digest):
    """The digest of arguments that contain a dataclass field with a default."""

    fields: Fields


def digest_of_data(salt: int, args: tuple[Any, ...], key: str | None) -> str:
    """The digest of the scalars, collections, pydantic models and frozen dataclasses among *args*."""
    if _PLAIN_TYPES.issuperset(map(type, args)):
        return f"{part_of(salt, stable_repr(args) if args else '', key)}.."
    return _digest_for_all_releases(salt, args, key, _Rules(stable_repr))


def digests_of_0_10(
    salt: int, args: tuple[Any, ...], key: str | None, variants: Iterable[tuple[Any, ...]] = ()
) -> Iterator[str]:
    """Yield the other digests that releases up to 0.10 may have made, with an earlier Python or for a frozendict.

    They are those of the *variants* of *args*, if any are given.
    """
    text = stable_repr(_comparable_data(args, 0, {}, rules := _Rules(stable_repr), whole=True))
    reprs = earlier_reprs(text)
    for variant in variants or [args]:
        for show in reprs:
            yield _digest_for_all_releases(salt, variant, key, _Rules(show))
        if rules.has_met_frozendict:
            yield _digest_for_all_releases(salt, variant, key, _Rules(stable_repr, mappings=(dict,)))


def with_job_moved(args: tuple[Any, ...]) -> list[tuple[Any, ...]]:
    """Return what *args* may have been before `job` was added, moved or removed. It is no data, but has a position."""
    data = tuple(argument for argument in args if not isinstance(argument, Job))
    return [data, *((*data[:position], _NOT_DATA, *data[position:]) for position in range(len(data) + 1))]


def with_job_keyword_moved(keywords: dict[str, Any]) -> list[dict[str, Any]]:
    """Do what `with_job_moved` does, for the keyword arguments of a `functools.partial`."""
    data = {name: value for name, value in keywords.items() if not isinstance(value, Job)}
    return [data, {"job": _NOT_DATA} | data]


def _digest_for_all_releases(salt: int, args: tuple[Any, ...], key: str | None, rules: _Rules) -> str:
    """Return the digest, along with that of release 0.7.0 if it differs."""
    digest = _digest(salt, args, key, rules)
    if rules.differs_in_0_7:
        rules.as_0_7 = True
        digest = digest if isinstance(digest, Digest) else Digest(digest)
        digest.in_0_7 = _digest(salt, args, key, rules)
    return digest


def _digest(salt: int, args: tuple[Any, ...], key: str | None, rules: _Rules) -> str:
    defaults: _Defaults = {}
    text = f"{part_of(salt, rules.show(_comparable_data(args, 0, defaults, rules, whole=True)), key)}.."
    if not defaults:
        return text
    digest, defaults = DigestWithFields(text), {}
    required = rules.show(_comparable_data(args, 0, defaults, rules, whole=False))
    digest.fields = {_REQUIRED_DATA_KEY: f"{part_of(salt, required, key)}.."}
    digest.fields |= {name: part_of(salt, rules.show(sorted(values)), key) for name, values in defaults.items()}
    return digest


def as_recorded(digest: str, recorded: str, fields: Fields | None) -> str:
    """Return *recorded* if *digest* differs from it only by added or removed fields with defaults, or else *digest*."""
    if isinstance(digest, Digest) and digest.in_0_7 and as_recorded(digest.in_0_7, recorded, fields) == recorded:
        return recorded
    old = fields or {_REQUIRED_DATA_KEY: recorded}
    new = digest.fields if isinstance(digest, DigestWithFields) else {_REQUIRED_DATA_KEY: digest}
    removed, added = (
        {name.partition(".")[0] for name in first.keys() - second} for first, second in ((old, new), (new, old))
    )
    is_other_class = removed and added and removed.isdisjoint(added)
    is_same = (removed or added) and not is_other_class and all(old[name] == new[name] for name in old.keys() & new)
    return recorded if is_same else digest


def _comparable_data(value: Any, depth: int, defaults: _Defaults, rules: _Rules, *, whole: bool) -> Any:
    """Return the data in *value*. Unless *whole*, the fields that have a default are moved into *defaults*."""
    value_type = type(value)
    if value_type in _PLAIN_TYPES:
        return value
    if issubclass(value_type, _SCALARS):
        return str(value)
    if depth > _MAX_DEPTH:
        return None
    if issubclass(value_type, tuple) or value_type is list:
        return tuple([_comparable_data(member, depth + 1, defaults, rules, whole=whole) for member in value])
    if value_type in (set, frozenset) or value_type in rules.mappings:
        rules.has_met_frozendict |= value_type is frozendict
        members = list(value.items() if value_type in rules.mappings else value)
        return sorted(
            rules.show(_comparable_data(member, depth + 1, defaults, rules, whole=whole)) for member in members
        )
    if issubclass(value_type, BaseModel):  # only fields that were set: a default, such as the time, may differ per run
        names = value.model_fields_set  # a decoded model counts with every field that its JSON has
        field_values = {name: vars(value).get(name) for name in (*names, *getattr(names, "unset", ()))}
        if value_type in DIGESTED_FIELDS:
            field_values = rules.select(value_type, field_values)
        return _comparable_data(field_values, depth, defaults, rules, whole=whole)
    if getattr(getattr(value_type, "__dataclass_params__", None), "frozen", False):
        field_values = {name: getattr(value, name, None) for name in value_type.__dataclass_fields__}
        if value_type is NewJob:
            field_values["headers_json"] = digested_headers(value)
        for name, field in value_type.__dataclass_fields__.items():
            if field.default is not MISSING or field.default_factory is not MISSING:
                values = defaults.setdefault(f"{value_type.__name__}.{name}", [])
                if not whole:
                    data = _comparable_data(field_values.pop(name), depth + 2, defaults, rules, whole=False)
                    values.append(rules.show(data))
        return _comparable_data(field_values, depth, defaults, rules, whole=whole)
    return None


def digested_headers(job: NewJob) -> str:
    """The headers of *job* as they were given. Release 0.8.0 neither added markers to them nor removed any."""
    is_marked = any(name in job.headers_json or name in (job.headers or ()) for name in MARKERS)
    return encode_headers(job.headers) if is_marked else job.headers_json
