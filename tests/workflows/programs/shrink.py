"""The smallest program that is still wrong."""

import time
from collections.abc import Callable, Iterator
from dataclasses import replace

from tests.workflows.programs.tree import Program, is_defined

_NEEDED = {"wait": ("signal", "timeout"), "chance": ("call",), "first": ("signals", "timeout")}
_LEAST_BLOCKS = {"together": 1, "race": 1, "as_completed": 2}


def shrink(program: Program, is_wrong: Callable[[Program], object], limit_s: float) -> Program:
    """Take from *program* as long as it stays wrong, but for *limit_s* at most."""
    deadline = time.monotonic() + limit_s
    smaller = True
    while smaller:
        smaller, tried = False, 0
        # After a success, go on at the same place: what came before has just been tried.
        while (candidates := list(_programs(program))[tried:]) and time.monotonic() < deadline:
            if is_defined(candidates[0]) and is_wrong(candidates[0]):
                program, smaller = candidates[0], True
            else:
                tried += 1
    return program


def _programs(program) -> Iterator[Program]:
    if program.restarts:
        yield replace(program, restarts=program.restarts - 1)
    for way in {"edited", "wrapped"}.intersection(program.ways):
        yield replace(program, ways=tuple(one for one in program.ways if one != way))
    for body in _blocks(program.body):
        yield replace(program, body=body)


def _blocks(block):
    for index, node in enumerate(block):
        for instead in ((), *node.blocks):
            yield (*block[:index], *instead, *block[index + 1 :])
    for index, node in enumerate(block):
        for simpler in _nodes(node):
            yield (*block[:index], simpler, *block[index + 1 :])


def _nodes(node):
    blocks = node.blocks
    if len(blocks) > _LEAST_BLOCKS.get(node.kind, len(blocks)):
        for index in range(len(blocks)):
            yield replace(node, blocks=blocks[:index] + blocks[index + 1 :])
    for index, block in enumerate(blocks):
        for smaller in _blocks(block):
            yield replace(node, blocks=(*blocks[:index], smaller, *blocks[index + 1 :]))
    for option in node.options:
        if option not in _NEEDED.get(node.kind, ()):
            yield replace(node, options={name: value for name, value in node.options.items() if name != option})
