"""Generates nested types, and values for them, from a seed."""

import dataclasses
from datetime import date
from decimal import Decimal
from enum import Enum
from functools import partial
from itertools import count
from typing import TypedDict
from uuid import UUID

from pydantic import BaseModel, ConfigDict, Field, create_model


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


class Generator:
    """`kind` returns a type, and a function that makes a value of it."""

    def __init__(self, random):
        self.random = random
        self._names = (f"T{number}" for number in count())

    def kind(self, depth, *, hashable=False):
        if depth == 0:
            return self._scalar()
        kinds = [self._tuple, self._model, self._model, self._dataclass, self._union]
        if not hashable:
            kinds += [self._list, self._dict, self._set, self._typed_dict, self._recursive]
        return self.random.choice(kinds)(partial(self.kind, depth - 1, hashable=hashable), depth, hashable)

    def _scalar(self):
        number = partial(self.random.randrange, 1000)
        return self.random.choice(
            [
                (int, number),
                (float, lambda: self.random.choice([-0.0, 1e-7, 1e15, number() / 7])),
                (str, lambda: "é" * (number() % 3) + str(number())),
                (Decimal, lambda: Decimal(number()) / 8),
                (date, lambda: date.fromordinal(730_000 + number())),
                (UUID, lambda: UUID(int=number())),
                (Colour, lambda: self.random.choice([*Colour])),
            ]
        )

    def _some(self, make):
        return [make() for _ in range(self.random.randrange(4))]

    def _list(self, part, depth, hashable):
        kind, make = part()
        return list[kind], partial(self._some, make)

    def _dict(self, part, depth, hashable):
        (kind, make), key = part(), self.random.choice([str, int])
        return dict[key, kind], lambda: {key(self.random.randrange(200)): value for value in self._some(make)}

    def _set(self, part, depth, hashable):
        kind, make = self.kind(depth - 1, hashable=True)
        return set[kind], lambda: {*self._some(make)}

    def _tuple(self, part, depth, hashable):
        (first, make_first), (second, make_second) = part(), part()
        return tuple[first, second], lambda: (make_first(), make_second())

    def _union(self, part, depth, hashable):
        (first, make_first), (second, make_second) = part(), self.random.choice([part(), (None, lambda: None)])
        return first | second, lambda: make_first() if self.random.random() < 0.5 else make_second()

    def _recursive(self, part, depth, hashable):
        kind, make = part()
        type Tree = tuple[kind, list[Tree]]

        def make_tree(height=2):
            return make(), self._some(partial(make_tree, height - 1)) if height else []

        return Tree, make_tree

    def _record(self, create, part):
        fields = {next(self._names).lower(): part() for _ in range(2)}
        cls = create(next(self._names), {name: kind for name, (kind, _) in fields.items()})
        return cls, lambda: cls(**{name: make() for name, (_, make) in fields.items()})

    def _typed_dict(self, part, depth, hashable):
        return self._record(TypedDict, part)

    def _dataclass(self, part, depth, hashable):
        return self._record(lambda name, types: dataclasses.make_dataclass(name, types.items(), frozen=True), part)

    def _model(self, part, depth, hashable):
        definitions, makers = {}, {}
        for name in (next(self._names).lower() for _ in range(3)):
            kind, make = part()
            alias = self.random.choice([{}, {}, {"alias": name.upper()}])
            default = self.random.choice([{}, {"default": make()}, {"default_factory": make}])
            definitions[name] = (kind, Field(**alias, **default))
            makers[alias.get("alias", name)] = (make, bool(default))
        cls = create_model(next(self._names), __config__=ConfigDict(frozen=hashable), **definitions)
        return cls, lambda: cls(
            **{name: make() for name, (make, optional) in makers.items() if not optional or self.random.random() < 0.5}
        )


def anatomy(value):
    """Everything about *value* that must arrive: its classes, its data, and which fields were set."""
    if isinstance(value, BaseModel):
        return type(value), sorted(value.model_fields_set), anatomy(dict(value))
    if dataclasses.is_dataclass(value):
        return type(value), anatomy(vars(value))
    if isinstance(value, dict | set):
        return type(value), sorted(map(anatomy, value.items() if isinstance(value, dict) else value), key=repr)
    if isinstance(value, list | tuple):
        return type(value), [*map(anatomy, value)]
    return type(value), value + 0 if type(value) is float else value
