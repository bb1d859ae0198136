"""What a program is made of, and which programs have a defined outcome.

Elsewhere: what each kind of node means (source.py has a method for each).
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

ALWAYS = 1_000_000
"""As the option `fails`: each call fails. A smaller number is how many of the first calls fail."""


@dataclass(frozen=True)
class Node:
    """One statement. An option that is left out has its simplest value."""

    kind: str
    number: int
    options: dict = field(default_factory=dict)
    blocks: tuple[tuple[Node, ...], ...] = ()

    def __getitem__(self, option):
        return self.options.get(option)


@dataclass(frozen=True)
class Program:
    """*ways* are the words of vary.py."""

    body: tuple[Node, ...]
    plain: bool = False
    restarts: int = 0
    ways: tuple[str, ...] = ()


def ways_of(source: str) -> list[str]:
    """The `ways` of the program with this *source*."""
    return source.partition("# ways:")[2].split()


def walk(*blocks) -> Iterator[Node]:
    for block in blocks:
        for node in block:
            yield node
            yield from walk(*node.blocks)


def raises(*blocks) -> bool:
    """Whether an error can leave one of these blocks."""
    return any(_raises(node) for block in blocks for node in block)


def _raises(node):
    match node.kind:
        case "step" | "transaction" | "children":
            return (node["fails"] or 0) >= (node["attempts"] or 1)
        case "wait":
            return bool(node["uncaught"])
        case "try" if node["catches"] and not node["raises_again"]:
            return raises(*node.blocks[1:])
        case "together" if node["how"] == "return_exceptions":
            return False
    return raises(*node.blocks)


def hangs(block) -> bool:
    return bool(block) and block[-1].kind == "hang"


def is_defined(program: Program) -> bool:
    """Whether the program ends, and the oracle can follow each of its races."""
    return not _hangs_within(program.body) and all(map(_is_defined, walk(program.body)))


def _hangs_within(block):
    return any(node.kind == "hang" for node in block)


def _is_defined(node):
    if node["passed"] and not node["after"]:
        return False
    if node.kind == "race" or (node.kind == "timeout" and node["after"]):
        ends = node.kind == "timeout" or not all(map(hangs, node.blocks))
        return ends and not raises(*node.blocks) and not any(_hangs_within(block[:-1]) for block in node.blocks)
    if any(map(_hangs_within, node.blocks)):
        return False
    if node.kind in ("as_completed", "background", "hang"):
        return not raises(*node.blocks)
    return not (node.kind == "try" and raises(*node.blocks[1:]))
