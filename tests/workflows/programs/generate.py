"""A program from a seed."""

import itertools
import random
from typing import NamedTuple

from tests.workflows.programs.tree import ALWAYS, Node, Program, is_defined

_LEAVES = {
    "step": 12,
    "transaction": 3,
    "sleep": 3,
    "wait": 2,
    "first": 1,
    "children": 0.6,
    "dawdle": 4,
    "again": 1,
    "receive": 2,
}
_NESTED = {
    "loop": 1.5,
    "if": 1,
    "try": 4,
    "together": 5,
    "pool": 1.5,
    "task": 1.2,
    "race": 2,
    "as_completed": 1,
    "timeout": 2,
}
_MOST_STEPS = 14
"""Nothing more is nested in a program that takes about so many steps."""


class _Place(NamedTuple):
    depth: int = 0
    failing: float = 0.06
    """How likely a step here raises. 0 where no error may leave."""
    caught: bool = False
    times: int = 1
    """How often a statement here runs."""
    racing: bool = False

    def inner(self, times=1, **changes):
        return self._replace(depth=self.depth + 1, times=self.times * times, **changes)


def generate(seed: int, number: int) -> Program:
    """Program *number* of *seed*."""
    program = _Generator(random.Random(f"{seed} {number}")).program()
    assert is_defined(program), (seed, number)
    return program


class _Generator:
    def __init__(self, rng):
        self.rng = rng
        self.plain = rng.random() < 0.4
        self.sharing = rng.choice([0, 0.5, 1])
        self.numbers = itertools.count(1)
        self.steps = 0

    def program(self):
        restarts = 0 if not self.chance(0.06) else self.rng.randint(1, 2)
        place = _Place(times=1 + restarts)
        body = self.block(place, 2, 4)
        if self.chance(0.06):
            busy = tuple(self.rng.choice([self.step_, self.dawdle_])(place.inner(failing=0)) for _ in range(3))
            body = (*body[:-1], self.node("background", busy), body[-1])
        return Program(body, self.plain, restarts)

    def chance(self, share):
        return self.rng.random() < share

    def node(self, kind, *blocks, **options):
        return Node(kind, next(self.numbers), {name: value for name, value in options.items() if value}, blocks)

    def block(self, place, least=1, most=2):
        return tuple(self.statement(place) for _ in range(self.rng.randint(least, most)))

    def statement(self, place):
        kinds = _LEAVES
        if place.depth < 3 and self.steps < _MOST_STEPS and self.chance((0.55, 0.3, 0.2)[place.depth]):
            kinds = _NESTED
        [kind] = self.rng.choices(list(kinds), list(kinds.values()))
        return getattr(self, f"{kind}_")(place)

    def name(self):
        return self.rng.choice("ab") if self.chance(self.sharing) else None

    def fails(self, place):
        if not self.chance(place.failing):
            return 0
        return ALWAYS if self.chance(0.4 if place.caught else 0.15) else self.rng.choice([1, 1, 2])

    # ---- leaves

    def step_(self, place):
        self.steps += place.times
        name, fails, attempts = self.name(), self.fails(place), 0
        if self.chance(0.1):
            attempts = self.rng.randint(2, 3)
            fails = fails or attempts - 1
        return self.node(
            "step",
            name=name,
            fails=fails,
            attempts=attempts,
            pauses=attempts and self.chance(0.4),
            guard=self.rng.choice([None, None, "find", "key inside", "key as argument"]),
            other_colour=self.chance(0.25),
            bound=self.rng.choice(["lambda", "partial"]) if self.chance(0.12) else None,
            hidden=self.chance(0.2),
            limited=self.chance(0.15),
            undoes=self.chance(0.05),
            clock=name is None and place.times == 1 and self.chance(0.15),
        )

    def transaction_(self, place):
        self.steps += place.times
        limited = self.steps % 4 == 0
        return self.node("transaction", name=self.name(), fails=self.fails(place), limited=limited)

    def again_(self, place):
        self.steps += 2 * place.times
        return self.node("again", name=self.name(), transaction=self.chance(0.5), failures=self.rng.randint(1, 3))

    def sleep_(self, place):
        self.steps += place.times
        return self.node("sleep", name=self.name(), longer=self.rng.randint(0, 2))

    def wait_(self, place):
        self.steps += place.times
        signal = self.rng.choice(["early", "late", "late", "never"])
        timeout = "SHORT" if signal == "never" else self.rng.choice([None, "LONG", "SHORT"])
        uncaught = signal == "never" and self.chance(place.failing * 1.5)
        return self.node("wait", signal=signal, timeout=timeout, uncaught=uncaught)

    def first_(self, place):
        self.steps += place.times
        signals = tuple(self.rng.sample(["early", "late", "later", "never", "nor this"], 2))
        none_comes = set(signals) == {"never", "nor this"}
        timeout = "SHORT" if none_comes else self.rng.choice([None, "LONG", "SHORT"])
        return self.node("first", signals=signals, timeout=timeout)

    def receive_(self, place):
        self.steps += 2 * place.times
        how = self.rng.choice([None, "impatient", "limited", "raced"])
        return self.node("receive", how=how, shared=not place.racing)

    def children_(self, place):
        self.steps += 2 * place.times
        fails = ALWAYS if place.caught and self.chance(place.failing) else 0
        return self.node("children", name=self.name(), count=self.rng.randint(0, 2), fails=fails)

    def dawdle_(self, place):
        return self.node("dawdle", thread=self.chance(0.25))

    # ---- statements with blocks

    def loop_(self, place):
        more = self.rng.randint(1, 2)
        return self.node("loop", self.block(place.inner(1 + more)), more=more)

    def if_(self, place):
        return self.node("if", self.block(place.inner()), self.block(place.inner(), 0, 1))

    def try_(self, place):
        catches = self.chance(0.8)
        raises_again = catches and place.failing and self.chance(0.5 if place.caught else 0.15)
        inner = place.inner(failing=0.5, caught=True) if catches and not raises_again else place.inner()
        if raises_again:
            inner = inner._replace(failing=0.4)
        body = self.block(inner, 1, 3)
        undo = self.undo(place) if catches and self.chance(0.7) else ()
        cleanup = self.undo(place) if not catches or self.chance(0.15) else ()
        return self.node("try", body, undo, cleanup, catches=catches, raises_again=raises_again)

    def undo(self, place):
        makers = self.rng.choices([self.step_, self.transaction_, self.sleep_], [6, 2, 1], k=self.rng.randint(1, 2))
        return tuple(make(place.inner(failing=0)) for make in makers)

    def branches(self, place, **changes):
        """Either several blocks, or one block and how many more copies of it run."""
        count = self.rng.randint(2, 3)
        if self.chance(0.5):
            return [self.block(place.inner(count, **changes), 1, 3)], count - 1
        return [self.block(place.inner(**changes), 1, 3) for _ in range(count)], 0

    def together_(self, place):
        collects = self.chance(0.25)
        blocks, more = self.branches(place, **{"failing": 0.3, "caught": True} if collects else {})
        limit = self.rng.randint(1, 2) if self.chance(0.2) else 0
        return self.node("together", *blocks, how=collects and "return_exceptions", more=more, limit=limit)

    def pool_(self, place):
        more = self.rng.randint(1, 3)
        body = self.block(place.inner(2 + more), 1, 3)
        return self.node("pool", body, more=more)

    def task_(self, place):
        return self.node("task", self.block(place.inner()), self.block(place.inner()))

    def hang(self, place):
        cleanup = self.undo(place) if self.chance(0.25) else ()
        return self.node("hang", cleanup, name=self.name(), signal=self.chance(0.5))

    def racer(self, place):
        return (*self.block(place, 0, 1), self.hang(place)) if self.chance(0.45) else self.block(place)

    def race_(self, place):
        inner = place.inner(failing=0, racing=True)
        blocks = [self.block(inner)]
        blocks += [self.racer(inner) for _ in range(self.rng.randint(1, 2))]
        self.rng.shuffle(blocks)
        return self.node("race", *blocks, awaits_losers=self.chance(0.5))

    def as_completed_(self, place):
        blocks, more = self.branches(place, failing=0)
        each = self.block(place.inner(3, failing=0), 0, 1)
        return self.node("as_completed", each, *blocks, more=more)

    def timeout_(self, place):
        after = self.rng.choice([None, "SHORT", "SHORT", "MOMENT"])
        inner = place.inner(failing=0, racing=True) if after else place.inner()
        body = self.racer(inner) if after else self.block(inner)
        passed = after and self.rng.choice([None, None, None, "always", "at first", "later"])
        return self.node("timeout", body, after=after, passed=passed)
