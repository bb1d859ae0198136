"""Idempotency keys for a pool whose steps have no items, and whose workers may swap items after a compensation.

Always true: a repeated item, identified by its arguments, keeps its key, and no other item gets that key.

Elsewhere: all other keys (journal/keys.py); the header (`undone_uses` in features/follow_ups/sql/compensation.sql).
"""

from __future__ import annotations

from collections import Counter
from functools import cached_property

from supervisor.durable.branches.tree import functions_of
from supervisor.durable.inferred.digests import item_of
from supervisor.durable.journal.keys import Keys, Use
from supervisor.durable.queries.steps import PAST, StoredStep
from supervisor.model.steps import forgotten_uses


class PoolKeys(Keys):
    """Chooses idempotency keys for inferred replay."""

    def _repeated(self, use: Use) -> StoredStep | None:
        in_pool = use.item is None and not self.by_number and any(map(self._uses_of, self.names_of(use.name)))
        return None if in_pool else super()._repeated(use)

    def _by_turn(self, use: Use) -> str:
        for name in self.names_of(use.name) if self._undone and use.place else ():
            uses, item = self._uses_of(name), item_of(use.digest)
            if item in uses and self._first_places.setdefault((use.name, item), use.place) == use.place:
                turn, _, branch = uses[item].partition(" ")
                return self._made(use.name, branch, int(turn))
            if f"{use.turn} {use.branch}" in uses.values():
                return self._made(use.name, use.branch, use.turn, f"for {item} ")
        return super()._by_turn(use)

    def _uses_of(self, name: str) -> dict[str, str]:
        return forgotten_uses(self._undone, name) or self._other_uses.get(name, {})

    @cached_property
    def _first_places(self) -> dict[tuple[str, str], int]:
        return {(one.name, item_of(Use.of(one).digest)): one.place for one in reversed(self._steps)}

    @cached_property
    def _other_uses(self) -> dict[str, dict[str, str]]:
        """The uses missing from the header: steps named differently from the undone one, or with encrypted digests."""
        past = [one for one in self._past if one.identity] if self._undone else []
        uses = {
            self.of(one, one.name): Use.of(one)
            for one in reversed([*past, *self._steps])
            if one.identity and "key" in one.identity
        }
        alike = Counter((use.name, item_of(use.digest)) for use in uses.values())
        found: dict[str, dict[str, str]] = {}
        for use in (Use.of(one) for one in past if one.state == "superseded"):
            if use.branch in self._workers and (item := item_of(use.digest)).isalnum() and alike[use.name, item] == 1:
                found.setdefault(use.name, {}).setdefault(item, f"{use.turn} {use.branch}")
        return found

    @cached_property
    def _workers(self) -> set[str]:
        """The branches that may take each other's items: they have one function, and begin with the same step."""
        sorts: dict[str, tuple[str, str]] = {}
        for one in sorted([*self._past, *self._steps], key=lambda one: one.place):
            if one.kind in ("step", "transaction", PAST):
                sorts.setdefault(branch := Use.of(one).branch, (functions_of(branch), one.name))
        sizes = Counter(sorts.values())
        return {branch for branch, sort in sorts.items() if sizes[sort] > 1}
