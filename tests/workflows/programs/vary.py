"""The same program, written or run in other ways. Each is a word in `Program.ways`.

items       each call names its item, and pools get their items in another order in each run
undone      it gives up at its end, a `when_dead` job undoes one step, and it is retried
edited      comments change between its runs
wrapped     a neighbour wraps its threads and tasks
versioned   the version of its handler rises between its runs, and `job.version` chooses steps
keyed       `send_or_start` adds its job, and sends its messages
workflow    `@workflow` declares it; about half of the programs
compensated it is a workflow with `compensate`. It mostly gives up or rejects at its end, and is then not retried
"""

import random
from dataclasses import replace

from tests.workflows.programs.tree import Node, Program, is_defined

_REPEATABLE = ("step", "sleep", "dawdle", "loop", "if", "together", "pool", "task")
"""After an undo these lead to the same values again. A race may end otherwise, and a transaction would write twice."""


def varied(program: Program, seed: int, number: int, *, saga: bool = False) -> Program:
    rng = random.Random(f"ways {seed} {number}")
    shares = {"items": 0.5, "undone": 0.12, "edited": 0.25, "wrapped": 0.25}
    ways = {way for way, share in shares.items() if rng.random() < share}
    body, restarts = program.body, program.restarts
    if saga or (number % 2 and "undone" not in ways):
        ways = (ways - {"undone"}) | {"workflow"}
    if saga or ("workflow" in ways and number % 4 == 1):
        ways, restarts = (ways - {"edited"}) | {"compensated"}, 0
    if "undone" in ways:
        body, restarts = (Node("step", 0), *_repeatable(body)), 0
    body = _changed(body, ways, rng)
    if not ways & {"undone", "compensated"}:
        ways |= {way for way in ("versioned", "keyed") if rng.random() < 0.15}
    made = Program(body, program.plain, restarts, tuple(sorted(ways)))
    assert is_defined(made), (seed, number)
    return made


def _repeatable(block):
    for node in block:
        if node.kind in _REPEATABLE:
            options = {**node.options, "fails": 0, "guard": "key inside"}
            yield replace(node, options=options, blocks=tuple(tuple(_repeatable(one)) for one in node.blocks))
        else:
            yield from (inner for one in node.blocks for inner in _repeatable(one))


def _changed(block, ways, rng):
    return tuple(_changed_node(node, ways, rng) for node in block)


def _changed_node(node, ways, rng):
    options = dict(node.options)
    if node.kind == "dawdle" and "undone" not in ways and rng.random() < 0.4:
        return Node("chance", node.number, {"call": rng.choice(["now", "uuid", "random"])})
    if node.kind == "receive" and rng.random() < 0.25:
        options["how"] = "until"
    if "workflow" in ways and node["bound"]:
        options["bound"] = "partial"
    if "compensated" in ways and node.kind in ("step", "transaction", "again"):
        options |= {"name": node["name"] or rng.choice("abc"), "clock": False, "undoes": False}
    blocks = tuple(_changed(one, ways, rng) for one in node.blocks)
    return replace(node, options={name: value for name, value in options.items() if value}, blocks=blocks)
