"""A jump out of a block is found in the bytecode: it is one if skipping the block leads somewhere else."""

import asyncio
import sys
from contextlib import nullcontext
from itertools import product

import pytest

from supervisor.durable.inferred.block_exits import has_jumped

BODIES = {
    "plain": "use()",
    "return": "use(); return 'value'",
    "return a variable": "use(); return taken",
    "return nothing": "use(); return",
    "return if": "use()\nif taken: return 'value'",
    "return if, and more": "use()\nif taken: return 'value'\nuse()",
    "break": "use(); break",
    "break if": "use()\nif taken: break",
    "continue if": "use()\nif taken: continue",
    "break in another block": "use()\nwith nullcontext():\n    if taken: break",
    "return in try": "use()\ntry:\n    if taken: return 1\nfinally:\n    use()",
}
AROUND = {
    "alone": "def f(taken):\n    for _ in (1, 2):\n        {block}\n        way.append('behind')\n    way.append(0)",
    "last": "def f(taken):\n    for _ in (1, 2):\n        {block}\n    way.append('end')",
    "in try": "def f(taken):\n    for _ in (1, 2):\n      try:\n        {block}\n      except KeyError:\n        pass\n"
    "      way.append('behind')\n    return 'end'",
}
HEADS = ["with block:", "with nullcontext(), block:", "with block, nullcontext():", "async with block:"]


class Skip(BaseException):
    pass


class Block:
    def __init__(self, skips):
        self.skips = skips
        self.jumped = []

    def use(self):
        if self.skips:
            raise Skip

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        self.jumped.append(kind is None and has_jumped(sys._getframe(1)))
        return kind is Skip

    async def __aenter__(self):
        return self

    async def __aexit__(self, kind, *_):
        self.jumped.append(kind is None and has_jumped(sys._getframe(1)))
        await asyncio.sleep(0)
        return kind is Skip


def played(source, taken, *, skips):
    block, way = Block(skips), []
    names = {"block": block, "use": block.use, "way": way, "nullcontext": nullcontext}
    exec(source, names)
    value = names["f"](taken)
    return (asyncio.run(value) if asyncio.iscoroutine(value) else value, way, len(block.jumped)), any(block.jumped)


@pytest.mark.parametrize("body", BODIES)
def test_a_jump_is_detected_exactly_if_skipping_its_block_changes_the_outcome(body):
    for around, head, taken in product(AROUND.values(), HEADS, (True, False)):
        lines = "".join(f"\n            {line}" for line in BODIES[body].splitlines())
        source = ("async " if head.startswith("async") else "") + around.format(block=head + lines)
        first, jumped = played(source, taken, skips=False)
        later, _ = played(source, taken, skips=True)
        assert jumped == (first != later), source
