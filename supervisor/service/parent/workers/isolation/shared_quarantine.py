"""Keeps this supervisor's quarantined kinds in step with the table `quarantine`.

    a kill here, or the first normal run after one --> write --NOTIFY--> every supervisor reads the table

The table is also read before the first worker starts, and regularly while notifications do not arrive.
Whether blamed jobs have succeeded is checked when one has run here, and regularly, because they may run anywhere.

Always true: a quarantine applies here at once, whether or not the write succeeds. A failed write is repeated.

Elsewhere: when a quarantine begins and ends (quarantine.py).
"""

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from supervisor.core.db.queries import isolation as isolation_sql
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.service.parent.common import Common
from supervisor.service.parent.workers.isolation.quarantine import Quarantine

_RETRY_S: Final = 1.0


class SharedQuarantine:
    """The exchange of one supervisor. *applies* returns False if it has no extra workers, and so no quarantine."""

    def __init__(self, common: Common, quarantine: Quarantine, *, applies: Callable[[], bool]) -> None:
        self._common = common
        self._quarantine = quarantine
        self._is_enabled = applies
        self._refresh_requested = asyncio.Event()
        self._failed = False
        quarantine.on_local_change.add(self.refresh)

    def refresh(self) -> None:
        """Write and read the table soon."""
        self._refresh_requested.set()

    async def load(self) -> None:
        """Write and read the table now. A failure is logged, and `run` tries again."""
        if self._is_enabled():
            self._failed = not await self._common.periodic.run(self._synchronize, "quarantine")

    async def run(self) -> None:
        """Follow the changes until cancelled."""
        while True:
            await wait_at_most(
                self._refresh_requested, _RETRY_S if self._failed else self._common.settings.renew_every_s
            )
            must_poll = not self._common.health.listening or self._quarantine.awaits_blamed_jobs(time.monotonic())
            if self._refresh_requested.is_set() or self._failed or must_poll:
                self._refresh_requested.clear()
                await self.load()

    async def _synchronize(self) -> None:
        call, schema, terms = self._common.links.call, self._common.schema, self._quarantine.terms
        for kind, term in list(terms.items()):
            if not term.is_stored:
                await call(
                    partial(
                        isolation_sql.quarantine_kind,
                        schema=schema,
                        kind=kind,
                        cause=term.cause,
                        period_s=term.period_s,
                        left_s=term.until - time.monotonic(),
                        blamed=term.blamed,
                    )
                )
                term.is_stored = True
        if self._quarantine.awaits_blamed_jobs(time.monotonic()):
            await call(partial(isolation_sql.acquit_kinds, schema=schema))
        for stored in await call(partial(isolation_sql.quarantines, schema=schema)):
            if self._quarantine.merge_row(stored, time.monotonic()):
                await call(partial(isolation_sql.record_quarantined_run, schema=schema, stored=stored))
        self._quarantine.release_recovered_kinds(time.monotonic(), observed=True)
