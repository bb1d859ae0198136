"""Drives workflows that wait, in the same way for every system.

    order          two steps, a wait for an approval, two steps
    fan-out        starts MEMBERS jobs, and waits for what they return
    conversation   MESSAGES times: waits for a message, and answers it in a step

Nothing is sent before all workflows have come to their wait. Each approval or message is its own transaction,
unless *bulk* is set.

It runs in the peers' own environments, so it imports nothing but the standard library.
"""

import time
from collections.abc import Callable
from typing import Final, Protocol

MEMBERS: Final = 100
MESSAGES: Final = 20
FLOWS: Final = ("order", "fan-out", "conversation")
_DEADLINE_S: Final = 600.0


class Driver(Protocol):
    """The application's side of one system."""

    def start(self, flow: str, count: int) -> None:
        """Add *count* workflows in one transaction."""

    def tell(self, flow: str, number: int) -> None:
        """Send one of them its approval, or its next message."""

    def tell_all(self, flow: str) -> None:
        """Do that for all of them in one transaction."""

    def steps(self) -> int:
        """How many of their steps are stored. It is asked only while none of them has ended."""

    def are_over(self) -> bool:
        """Whether all have ended."""

    def succeeded(self) -> int:
        """How many workflows and members have ended well."""


def drive(driver: Driver, flow: str, count: int, bulk: bool) -> float:
    """Take *count* workflows to their ends. Return the seconds from the commit that has added them."""
    driver.start(flow, count)
    began = time.monotonic()
    for steps in {"order": [2], "conversation": range(MESSAGES)}.get(flow, ()):
        _until(driver.steps, steps * count)
        if bulk:
            driver.tell_all(flow)
        else:
            for number in range(count):
                driver.tell(flow, number)
    _until(driver.are_over, True)
    took = time.monotonic() - began
    if (found := driver.succeeded()) != (expected := count * (1 + MEMBERS if flow == "fan-out" else 1)):
        raise RuntimeError(f"{flow}: {found} of {expected} have ended well")
    return took


def _until(read: Callable[[], int], wanted: int) -> None:
    began = time.monotonic()
    while (found := read()) < wanted:
        if (waited := time.monotonic() - began) > _DEADLINE_S:
            raise RuntimeError(f"{read.__name__} is {found} and not {wanted} after {_DEADLINE_S:g} s")
        time.sleep(max(0.02, waited / 30))  # so asking costs little, and no figure is more than 3% late
