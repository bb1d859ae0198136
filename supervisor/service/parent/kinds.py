"""Registers this supervisor's job kinds in the database, and learns the *foreign* kinds, which only others handle.

    a worker is ready --> store its kinds, with the options that their handlers declare
                          (renewed by their digest at each interval, and when another supervisor announces new kinds)
                      '--> the reply lists the foreign kinds
    a kind is new to all supervisors --> *call back* (make due) the jobs that were postponed for lack of a handler

The declared options apply to jobs that are enqueued by the name of their kind, from any language. Jobs of foreign kinds
are left to the supervisors that have handlers for them.

Always true: a kind is foreign only while another supervisor declares it. A kind that nobody declares is not foreign, so
some worker claims its jobs and reports them. Workers claim nothing before the first query for the foreign kinds.

Elsewhere: which declaration counts (core/db/schema/functions/025_kinds.sql); cron entries
(core/features/cron/parent.py); claims (service/worker/claiming/claim_order.py).
"""

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.queries import kinds as kinds_sql
from supervisor.core.runtime.callbacks import Callbacks
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.core.settings import Settings
from supervisor.service.parent.periodic import Periodic

# Time for other supervisors to learn of new kinds, so that they do not claim the jobs that are called back.
_ANNOUNCEMENT_DELAY_S: Final = 0.2
_RETRY_S: Final = 1.0

kinds_checks: Final[set[Callable[[Sequence[str], Mapping[str, str]], None]]] = set()
"""Each check is called with the modules that the workers import, and the declaration of each kind that they serve."""

log = get_logger("parent")


class Kinds:
    """The kinds of one supervisor, and those that are foreign to it."""

    def __init__(self, link: AnyLink, settings: Settings, *, periodic: Periodic) -> None:
        self._link = link
        self._schema = settings.schema_
        self._modules = settings.modules
        self._renew_s = settings.renew_every_s
        # A supervisor that has not reported for this long counts as gone.
        self._ttl_s = settings.heard_for_s
        self._periodic = periodic
        self.on_skipped_changed: Callbacks[[]] = Callbacks()
        """Called when the foreign kinds are first known, and each time `skipped` changes."""
        self.on_stored: Callbacks[[str]] = Callbacks()
        """Called with the digest of the kinds each time they are stored."""
        self._kinds: Mapping[str, str] | None = None
        self._last_stored: tuple[Mapping[str, str], str | None] = ({}, None)  # the kinds and their digest
        self._pending_callbacks: list[Callable[[], object]] = []
        self._wakeup = asyncio.Event()
        self._has_new_kind = False  # whether any kind was new to all supervisors
        self._failures_missed_since: float | None = time.monotonic()  # jobs may have died before when_dead was stored
        self.stored = asyncio.Event()
        """Set once the kinds are stored in the database."""
        self.are_foreign_kinds_known = False
        """Whether the database was asked for the foreign kinds. If that failed, no kind counts as foreign."""
        self.foreign: tuple[str, ...] = ()
        """Kinds that only other running supervisors have handlers for."""
        self._also_skipped: tuple[str, ...] = ()

    @property
    def skipped(self) -> tuple[str, ...]:
        """The kinds that the workers' claims and marks pass over: the foreign ones, and those of `skip_unclaimable`."""
        return self.foreign + self._also_skipped

    def skip_unclaimable(self, kinds: tuple[str, ...]) -> None:
        """Set the kinds whose jobs nobody can claim now, so that workers do not read those jobs again and again."""
        previous, self._also_skipped = self._also_skipped, kinds
        if kinds != previous and self.are_foreign_kinds_known:
            self.on_skipped_changed()

    def declare(self, kinds: Mapping[str, str]) -> None:
        """Set the kinds that the workers handle, each with its options as JSON text."""
        if self._kinds != kinds:
            if not kinds:
                log.warning(
                    "kinds.none",
                    reason="the imported modules have no handler and no task, so this supervisor runs no job",
                    remedy="set SUPERVISOR_HANDLERS, or SUPERVISOR_CELERY for a Celery application",
                )
            for check in kinds_checks:
                check(self._modules, kinds)
            self._kinds = dict(kinds)
            self._wakeup.set()

    def call_when_known(self, callback: Callable[[], object]) -> None:
        """Call *callback* after the first attempt to store the kinds, which is when workers start claiming."""
        if self.are_foreign_kinds_known:
            callback()
        else:
            self._pending_callbacks.append(callback)

    def run_pending_callbacks(self) -> None:
        """Run the pending callbacks of `call_when_known` now."""
        while self._pending_callbacks:
            self._pending_callbacks.pop(0)()

    def refresh(self) -> None:
        """Refresh the foreign kinds, because another supervisor has announced kinds that may be new."""
        self._wakeup.set()

    def stop_declaring(self) -> None:
        """Stop declaring kinds, because the workers no longer claim jobs."""
        self._kinds = None

    async def run(self) -> None:
        """Declare the kinds regularly until cancelled."""
        while True:
            self._wakeup.clear()
            succeeded = self._kinds is None or await self._periodic.run(self._store, "kinds")
            if not succeeded and not self.are_foreign_kinds_known:
                self._set_foreign(())
            if self._has_new_kind:
                await asyncio.sleep(_ANNOUNCEMENT_DELAY_S)
                self._has_new_kind = not await self._periodic.run(self._call_back_jobs, "kinds")
            await wait_at_most(self._wakeup, self._renew_s if succeeded else min(self._renew_s, _RETRY_S))

    async def _store(self) -> None:
        own_kinds = self._kinds or {}
        last_kinds, last_digest = self._last_stored
        stored_as = last_digest if last_kinds == own_kinds else None
        foreign_kinds, is_new, digest = await self._link.call(
            lambda conn: kinds_sql.declare(conn, self._schema, own_kinds, ttl_s=self._ttl_s, stored_as=stored_as)
        )
        self._last_stored = own_kinds, digest
        self.on_stored(digest)
        self.stored.set()
        self._has_new_kind = self._has_new_kind or is_new
        self._set_foreign(foreign_kinds)
        if (since := self._failures_missed_since) is not None:
            if followed_kinds := [kind for kind, options in own_kinds.items() if '"when_dead"' in options]:
                await self._link.call(
                    lambda conn: kinds_sql.catch_up_follow_ups(
                        conn, self._schema, followed_kinds, time.monotonic() - since
                    )
                )
            self._failures_missed_since = None

    def _set_foreign(self, foreign: tuple[str, ...]) -> None:
        changed, is_first = foreign != self.foreign, not self.are_foreign_kinds_known
        self.foreign, self.are_foreign_kinds_known = foreign, True
        self.run_pending_callbacks()
        if changed:
            log.info(
                "kinds.foreign",
                kinds=foreign[:20],
                count=len(foreign),
                did="leaving these jobs to the supervisors that have handlers for them",
            )
        if changed or is_first:
            self.on_skipped_changed()

    async def _call_back_jobs(self) -> None:
        own_kinds = self._kinds or {}
        count = await self._link.call(lambda conn: kinds_sql.make_postponed_jobs_due(conn, self._schema, own_kinds))
        if count:
            log.info("jobs.called_back", jobs=count, reason="no running supervisor had a handler for them until now")
