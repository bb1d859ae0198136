"""The books of the provider that shop.py calls. They are files, so no fault of a release can change them.

A call is written when it arrives, and again when it is answered. The provider ignores a call whose key it has seen, so
a repeated call is harmless, and the same call under another key is a second effect.
"""

import json
import os
import time
from collections import Counter, defaultdict
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from tests.support.waiting import wait_until

CARD = "card-that-only-the-provider-may-see"
KILLED_IN = ("charge", "django", "pack 1", "celery", "refund", "unpack 0")
"""A call of each kind of job: a saga, its child, its compensations, and the tasks."""
TICK = "tick"
"""The call of a schedule that runs every second. It has the Unix time of its run in place of an order."""
ANSWER_S = 0.05
DEADLINE_S = 120


class Call(NamedTuple):
    order: int
    what: str
    key: str
    card: str
    deploy: int
    answered: bool


def is_rejected(order: int) -> bool:
    return order % 2 == 1


def waits(order: int) -> bool:
    """Whether the order waits until the next deploy approves it."""
    return order % 4 >= 2


def child_waits(order: int) -> bool:
    """Whether it is a child job that waits for this approval, between two of its steps."""
    return order % 8 >= 6


def expected(order: int) -> list[str]:
    end = ["unpack 0", "unpack 1", "unpack label", "refund"] if is_rejected(order) else ["ship"]
    return ["charge", "pack 0", "pack 1", "seal 0", "seal 1", "label", *end, "django", "celery"]


class Ledger:
    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def add_order(self, order: int) -> None:
        self._append("orders", order)

    def add(self, call: Call) -> None:
        self._append("calls", call)

    def orders(self) -> list[int]:
        return self._read("orders")

    def calls(self) -> list[Call]:
        return [Call(*line) for line in self._read("calls")]

    def call(self, order: int, what: str, key: str, card: str, deploy: int) -> None:
        self.add(Call(order, what, key, card, deploy, answered=False))
        with suppress(FileNotFoundError):  # nobody has asked to hold this call
            (self._folder / f"hold {what} {deploy}").rename(self._folder / f"held {os.getpid()}")
            time.sleep(DEADLINE_S)
        time.sleep(ANSWER_S)
        self.add(Call(order, what, key, card, deploy, answered=True))

    def hold(self, what: str, deploy: int) -> int:
        """Leave the next such call of *deploy* without an answer, and return the pid of its worker."""
        (self._folder / f"hold {what} {deploy}").touch()
        [held] = wait_until(lambda: [*self._folder.glob("held *")], DEADLINE_S, f"deploy {deploy} calls {what}")
        held.unlink()
        return int(held.name.split()[1])

    def wait_for_waiting_orders(self, deploy: int) -> None:
        """Wait until *deploy* has begun each sort of order that only the next deploy can finish."""

        def sorts() -> set[tuple[bool, bool]]:
            orders = (order for order in self._orders_with("pack 0", deploy) if order // 10_000 == deploy)
            return {(is_rejected(order), child_waits(order)) for order in orders if waits(order)}

        wait_until(lambda: len(sorts()) == 4, DEADLINE_S, f"deploy {deploy} has begun sagas")

    def wait_for_approved_orders(self, deploy: int) -> None:
        """Wait until *deploy* has finished each sort of order that the deploy before it has begun."""

        def sorts() -> set[tuple[bool, bool]]:
            ended = self._orders_with("ship", deploy) | self._orders_with("refund", deploy)
            orders = ended & self._orders_with("pack 0", deploy - 1)
            return {(is_rejected(order), child_waits(order)) for order in orders if waits(order)}

        wait_until(lambda: len(sorts()) == 4, DEADLINE_S, f"deploy {deploy} has finished earlier sagas")

    def wait_for_scheduled_run(self, deploy: int) -> None:
        wait_until(lambda: self._orders_with(TICK, deploy), DEADLINE_S, f"deploy {deploy} has run the schedule")

    def _orders_with(self, what: str, deploy: int) -> set[int]:
        return {call.order for call in self.calls() if (call.what, call.deploy) == (what, deploy)}

    def repeated(self) -> set[str]:
        arrivals = Counter((call.order, call.what) for call in self.calls() if not call.answered)
        return {what for (_, what), count in arrivals.items() if count > 1}

    def faults(self) -> list[str]:
        """What is lost, unfinished, or done twice."""
        wanted = {(order, what) for order in self.orders() for what in expected(order)}
        if ticks := [call.order for call in self.calls() if call.what == TICK]:
            wanted |= {(tick, TICK) for tick in range(min(ticks), max(ticks) + 1)}
        by_effect, by_key = defaultdict(list), defaultdict(set)
        for call in self.calls():
            by_effect[call.order, call.what].append(call)
            by_key[call.key].add((call.order, call.what))
        found = [f"{effect} was never called" for effect in sorted(wanted - by_effect.keys())]
        for effect, calls in sorted(by_effect.items()):
            keys = {call.key for call in calls}
            faults = {
                "was not expected": effect not in wanted,
                "was never answered": not any(call.answered for call in calls),
                f"was done under {len(keys)} keys": len(keys) > 1,
                "shares its key with another effect": any(len(by_key[key]) > 1 for key in keys),
                "got other arguments": any(call.card != CARD for call in calls),
            }
            found += [f"{effect} {fault}" for fault, is_so in faults.items() if is_so]
        return found

    def _append(self, name: str, line: object) -> None:
        with (self._folder / name).open("a") as file:
            file.write(f"{json.dumps(line)}\n")

    def _read(self, name: str) -> list:
        file = self._folder / name
        return [*map(json.loads, file.read_text().split("\n")[:-1])] if file.exists() else []
