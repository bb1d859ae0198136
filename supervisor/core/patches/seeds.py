"""Reseeds the random number generators that you have not seeded yourself, so that workers get different numbers.

Changes: Wraps `Random.seed`, `Random.setstate` and `secrets.randbits` while the handlers are imported, and then
searches the heap for numpy generators.

For: Workers that are forked after the handlers have been imported.

Why: A generator does not record whether it was seeded explicitly.

Without it: Generators that are created at import time produce the same numbers in every worker. The global generators
of `random`, numpy and torch are still reseeded.
"""

import gc
import random
import secrets
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from supervisor.core.patches import Patch

patch = Patch(__name__)
_unseeded: Final[dict[int, random.Random]] = {}
_unseeded_of_numpy: Final[list[Any]] = []


@contextmanager
def recording_unseeded_generators() -> Iterator[None]:
    """Note the generators that take their seed from the system inside this block."""
    system_seeds: set[int] = set()
    is_recording = patch.apply()

    def track_seed(seed: Callable[..., None], /, self: random.Random, a: Any = None, version: int = 2) -> None:
        seed(self, a, version)
        _unseeded.pop(id(self), None)
        if a is None and is_recording:
            _unseeded[id(self)] = self

    def track_setstate(setstate: Callable[..., None], /, self: random.Random, state: Any) -> None:
        setstate(self, state)
        _unseeded.pop(id(self), None)

    def track_randbits(randbits: Callable[[int], int], k: int) -> int:  # numpy takes its seeds from here, and keeps it
        number = randbits(k)
        if is_recording:
            system_seeds.add(number)
        return number

    if is_recording:
        patch.wrap(random.Random, "seed", track_seed)
        patch.wrap(random.Random, "setstate", track_setstate)
        patch.wrap(secrets, "randbits", track_randbits)
    try:
        yield
        if is_recording:
            patch.probe_now(lambda: _unseeded.pop(id(random.Random()), None) is not None)
    finally:
        is_recording = False
        patch.unwrap()
    if system_seeds and (numpy := sys.modules.get("numpy.random")):
        generators = [candidate for candidate in gc.get_objects() if issubclass(type(candidate), numpy.BitGenerator)]
        _unseeded_of_numpy.extend(generator for generator in generators if _is_seeded_from(generator, system_seeds))


def reseed() -> None:
    """Seed the generators anew, unless the application has. Call it in a worker that has inherited the handlers."""
    for generator in _unseeded.values():
        generator.seed()
    for bit_generator in _unseeded_of_numpy:
        type(bit_generator).__init__(bit_generator)
    numpy = sys.modules.get("numpy.random")
    if numpy and not _was_seeded(numpy):
        numpy.seed()
    torch_generator = getattr(sys.modules.get("torch"), "default_generator", None)
    # The seeds that torch chooses are longer than those of people.
    if torch_generator is not None and torch_generator.initial_seed() >= 2**32:
        torch_generator.seed()


def _was_seeded(numpy: Any) -> bool:
    """Whether `seed(number)` has removed the sequence of numpy's global generator. False if numpy does not show it."""
    try:
        return numpy.mtrand._rand._bit_generator._seed_seq is None
    except AttributeError:
        return False


def _is_seeded_from(bit_generator: Any, seeds: set[int]) -> bool:
    """Whether a bit generator of numpy has its state from one of *seeds*."""
    sequence = getattr(bit_generator, "seed_seq", None)
    entropy = getattr(sequence, "entropy", None)
    if not (isinstance(entropy, int) and entropy in seeds and type(bit_generator).__module__.startswith("numpy.")):
        return False
    # `jumped` and `copy` make one without a seed, and then set its state. The increment of PCG stays while it is used.
    current = bit_generator.state["state"]
    initial = type(bit_generator)(sequence).state["state"]
    return all(
        _as_list(current[part]) == _as_list(initial[part]) for part in (["inc"] if "inc" in initial else initial)
    )


def _as_list(value: Any) -> Any:
    return value.tolist() if hasattr(value, "tolist") else value
