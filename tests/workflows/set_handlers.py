"""Workflows for test_sets.py. Each loops over sets, and then waits."""

import os
from datetime import UTC, date, datetime
from enum import Enum
from random import Random

from pydantic import BaseModel, create_model

from supervisor import SyncJob, handler, workflow

Colour = Enum("Colour", {f"c{number}": number for number in range(12)})


class Point(BaseModel, frozen=True):
    name: str
    day: date | None = None


MEMBERS = {
    str: lambda number: f"user{number}",
    bytes: lambda number: b"%d" % number,
    int: lambda number: number * 1024,
    date: lambda number: date(2030, 1, number + 1),
    datetime: lambda number: datetime(2030, 1, 1, number, tzinfo=UTC),
    Colour: Colour,
    Point: lambda number: Point(name=str(number)),
}


def _draw(random, depth):
    """A hashable type, and a function from a number to one of its values."""
    if depth == 0:
        return random.choice([*MEMBERS.items()])
    (first, make_first), (second, make_second) = _draw(random, depth - 1), _draw(random, random.randrange(depth))
    model = create_model("Drawn", __config__={"frozen": True}, first=first, second=second)
    return random.choice(
        [
            (tuple[first, second], lambda number: (make_first(number), make_second(number))),
            (frozenset[first], lambda number: frozenset(make_first((number + step) % 12) for step in range(3))),
            (first | None, lambda number: make_first(number) if number else None),
            (model, lambda number: model(first=make_first(number), second=make_second(number))),
        ]
    )


_random = Random(1)
_KINDS = [*MEMBERS.items(), *(_draw(_random, 1 + number % 2) for number in range(12))]
Sets = create_model("Sets", **{f"set{number}": set[kind] for number, (kind, _) in enumerate(_KINDS)})


def load() -> Sets:
    return Sets(**{f"set{number}": set(map(make, range(12))) for number, (_, make) in enumerate(_KINDS)})


def visit(order: str) -> None: ...


def _loop(job: SyncJob, given: Sets) -> None:
    for name, members in given:
        loaded = getattr(job.step("load", load), name) if name == "set0" else members
        half = set([*members][::2])
        sets = (members, loaded, members - half, half | loaded, loaded & half, half ^ members)
        job.step("visit", visit, repr([[*one] for one in sets]))
    job.wait_for("closed")


@workflow("sets.regular")
def regular(job: SyncJob, given: Sets) -> None:
    _loop(job, given)


@workflow("sets.isolated", isolated=True)
def isolated(job: SyncJob, given: Sets) -> None:
    _loop(job, given)


@handler("sets.seed", result_for=60)
def seed() -> tuple[str | None, int, bool]:
    return os.environ.get("PYTHONHASHSEED"), hash("seed"), "PYTHONUNBUFFERED" in os.environ
