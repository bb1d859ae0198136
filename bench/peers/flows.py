"""Drives workflows that wait, in the same way for every system.

    order          two steps, a wait for an approval, two steps
    fan-out        starts MEMBERS jobs, and waits for what they return
    conversation   MESSAGES times: waits for a message, and answers it in a step
    answers        one workflow with *count* items: for each, a step, a wait for its answer, and a step

Nothing is sent before all workflows have come to their wait. Each approval or message is its own transaction,
unless *bulk* is set. The answers are sent ten a second.

It runs in the peers' own environments, so it imports nothing but the standard library.
"""

import time
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

MEMBERS: Final = 100
MESSAGES: Final = 20
FLOWS: Final = ("order", "fan-out", "conversation")
ANSWERS: Final = "answers"
_ANSWER_EVERY_S: Final = 0.1
_DEADLINE_S: Final = 600.0


class Driven(NamedTuple):
    """The seconds to the end of the last workflow: from the commit that has added them, and from the last message."""

    seconds: float
    late_s: float


class Driver(Protocol):
    """The application's side of one system."""

    def start(self, flow: str, count: int) -> None:
        """Add *count* workflows in one transaction, or one with *count* items."""

    def tell(self, flow: str, number: int) -> None:
        """Send one of them its approval, its next message or its answer."""

    def tell_all(self, flow: str) -> None:
        """Do that for all of them in one transaction."""

    def steps(self) -> int:
        """How many of their steps are stored. It is asked only while none of them has ended."""

    def are_over(self) -> bool:
        """Whether all have ended."""

    def succeeded(self) -> int:
        """How many workflows and members have ended well. Items do not count."""


def drive(driver: Driver, flow: str, count: int, bulk: bool) -> Driven:
    """Take *count* workflows or items to their ends."""
    driver.start(flow, count)
    began = time.monotonic()
    for steps in {"order": [2], ANSWERS: [1], "conversation": range(MESSAGES)}.get(flow, ()):
        _until(driver.steps, steps * count)
        if bulk:
            driver.tell_all(flow)
        else:
            for number in range(count):
                if flow == ANSWERS:
                    time.sleep(_ANSWER_EVERY_S)
                driver.tell(flow, number)
    sent = time.monotonic()
    _until(driver.are_over, True)
    ended = time.monotonic()
    expected = {"fan-out": count * (1 + MEMBERS), ANSWERS: 1}.get(flow, count)
    if (found := driver.succeeded()) != expected:
        raise RuntimeError(f"{flow}: {found} of {expected} have ended well")
    return Driven(ended - began, ended - sent)


def _until(read: Callable[[], int], wanted: int) -> None:
    began = time.monotonic()
    while (found := read()) < wanted:
        if (waited := time.monotonic() - began) > _DEADLINE_S:
            raise RuntimeError(f"{read.__name__} is {found} and not {wanted} after {_DEADLINE_S:g} s")
        time.sleep(max(0.02, waited / 30))  # so asking costs little, and no figure is more than 3% late
