"""Generates a workflow with its child workflows."""

from itertools import count
from random import Random
from typing import NamedTuple

STYLES = ("compensate", "when_dead", "plain")
MOST_WORKFLOWS = 4
MOST_NAMES = 6
_WEIGHTS = {
    "charge": 6,  # has a compensation
    "reserve": 1,  # has one that also runs if the step has failed
    "row": 3,
    "mail": 1,
    "verify": 3,  # fails until it is repaired
    "sleep": 2,
    "signal": 2,
    "message": 2,
    "legs": 3,  # two child jobs with a compensation
    "gather": 5,
    "loop": 2,
    "branches": 2,
}


class Node(NamedTuple):
    """One statement. Its *variant* makes a step fail or reject, a loop name its items, or a gather pass a payment."""

    what: str
    name: str
    variant: bool
    parts: tuple = ()


Program = dict[str, tuple[Node, ...]]
"""The body of each kind. The first one is the root."""


def generate(rng: Random, *, is_tree: bool = False) -> Program:
    """In a tree, each workflow ends with child jobs that may fail, and few workflows compensate."""
    program: Program = {}

    def workflow(*, is_child: bool = False) -> str:
        kind = f"{rng.choices(STYLES, (3, 2, 5) if is_tree else (7, 2, 1))[0]}{len(program)}"
        program[kind], numbers = (), {what: count() for what in _WEIGHTS}

        def node(what: str, depth: int) -> Node:
            if (what == "gather" and len(program) == MOST_WORKFLOWS) or (what in ("loop", "branches") and depth):
                what = "charge"
            name, parts = f"{what}{next(numbers[what]) % MOST_NAMES}", ()
            if what == "gather":
                parts = tuple(
                    workflow(is_child=True) for _ in range(rng.choice((1, 1, 2))) if len(program) < MOST_WORKFLOWS
                )
            elif what in ("loop", "branches"):
                parts = tuple(block(rng.randint(1, 2), depth + 1) for _ in range(1 + (what == "branches")))
            return Node(what, name, rng.random() < (0.5 if what == "loop" else 0.2), parts)

        def block(size: int, depth: int) -> tuple[Node, ...]:
            return tuple(node(what, depth) for what in rng.choices([*_WEIGHTS], [*_WEIGHTS.values()], k=size))

        first = (node("charge", 0),) if rng.random() < 0.7 else ()
        if is_tree:
            nests = len(program) < MOST_WORKFLOWS and rng.random() < 0.6
            program[kind] = (*first, *block(rng.randint(0, 1), 0), node("gather" if nests else "legs", 0))
        elif is_child and rng.random() < 0.5:  # it succeeds by itself, unless its own child does not
            program[kind] = (*first, node(rng.choice(("charge", "reserve", "legs", "gather")), 0))
        else:
            last = rng.choice(("verify", "sleep", "signal"))
            program[kind] = (*first, *block(rng.randint(1, 2), 0), node(last, 0))
        return kind

    workflow()
    return program


def text_of(body: tuple[Node, ...]) -> str:
    def parts(node: Node) -> str:
        return " | ".join(one if isinstance(one, str) else text_of(one) for one in node.parts)

    return " ".join(f"{node.name}{'!' * node.variant}" + (f"({parts(node)})" if node.parts else "") for node in body)
