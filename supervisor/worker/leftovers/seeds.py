"""Gives each worker its own random numbers. After a fork, all would draw the same ones.

    the global generators of numpy and torch     get a new seed, as Python does with that of `random`
    generators that the import has made          get a new seed if they were made without one

Always true: a generator object that was given a seed or a state keeps it.
"""

import gc
import random
import secrets
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

_unseeded: Final[dict[int, random.Random]] = {}
_unseeded_of_numpy: Final[list[Any]] = []


@contextmanager
def noting_unseeded() -> Iterator[None]:
    """Note the generators that take their seed from the system inside this block."""
    plain: Any = random.Random
    seed, setstate, randbits = plain.seed, plain.setstate, secrets.randbits
    drawn: set[int] | None = set()

    def seeding(self: random.Random, a: Any = None, version: int = 2) -> None:
        seed(self, a, version)
        _unseeded.pop(id(self), None)
        if a is None:
            _unseeded[id(self)] = self

    def setting(self: random.Random, state: Any) -> None:
        setstate(self, state)
        _unseeded.pop(id(self), None)

    def drawing(k: int) -> int:  # numpy takes its seeds from here, and keeps this function
        number = randbits(k)
        if drawn is not None:
            drawn.add(number)
        return number

    plain.seed, plain.setstate, secrets.randbits = seeding, setting, drawing
    try:
        yield
    finally:
        plain.seed, plain.setstate, secrets.randbits = seed, setstate, randbits
        seeds, drawn = drawn or set(), None
    if numpy := sys.modules.get("numpy.random"):
        made = [one for one in gc.get_objects() if issubclass(type(one), numpy.BitGenerator)]
        _unseeded_of_numpy.extend(one for one in made if _begins_with(one, seeds))


def renew() -> None:
    """Seed the generators anew. Call it in a worker that has inherited the handlers."""
    for generator in _unseeded.values():
        generator.seed()
    for bits in _unseeded_of_numpy:
        type(bits).__init__(bits)
    if numpy := sys.modules.get("numpy.random"):
        numpy.seed()
    if generator_of_torch := getattr(sys.modules.get("torch"), "default_generator", None):
        generator_of_torch.seed()


def _begins_with(bits: Any, seeds: set[int]) -> bool:
    """Whether a bit generator of numpy has its state from one of *seeds*."""
    sequence = getattr(bits, "seed_seq", None)
    entropy = getattr(sequence, "entropy", None)
    if not (isinstance(entropy, int) and entropy in seeds and type(bits).__module__.startswith("numpy.")):
        return False
    # `jumped` and `copy` make one without a seed, and then set its state. The increment of PCG stays while it is used.
    now, new = bits.state["state"], type(bits)(sequence).state["state"]
    return all(_listed(now[part]) == _listed(new[part]) for part in (["inc"] if "inc" in new else new))


def _listed(value: Any) -> Any:
    return value.tolist() if hasattr(value, "tolist") else value
