"""Renews the leases of living workers. If that fails, it *fences* them: it stops their jobs before the leases expire.

One statement renews the sessions of all workers of this parent, three times per lease. So a handler that blocks its
event loop or holds the GIL keeps its lease as long as its process exists.

    renewed                     lease_until on each scoreboard is extended
    one session is closed       its worker is woken, and learns it from its next statement
    cannot renew                at 70% of the lease: workers interrupt running jobs (SUPERVISOR_FENCE)
                                at 90%: workers that still run jobs are killed, before others can take the jobs
                                a task that runs at most once is exempt from both, and so is its worker from the kill
    this process was stopped    it renews at once, and waits for the answer before it interrupts anything
                                (SIGSTOP, a suspended machine)

Fencing runs in its own task. It depends only on the time of the last successful renewal, so it works however the later
attempts fail or hang.

Always true: lease_until on a scoreboard is never later than the lease in the database, because it counts from before
the statement was sent.

Elsewhere: reaping sessions that others failed to renew (service/parent/maintenance/sweeper.py).
"""

import asyncio
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from supervisor.core.db.connections.link import DatabaseError, first_line
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.queries import sessions as sessions_sql
from supervisor.core.metrics import metrics
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.runtime.platform.machine import Suspensions
from supervisor.core.settings import Settings
from supervisor.errors import DatabaseUnavailable
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.wire.messages import FENCE_AT

_KILL_AT: Final = 0.9
_MAX_LOOP_GAP: Final = 0.2  # fraction of a lease; a longer gap in the event loop means that the process was stopped
_SLEEP_STEP: Final = 0.05  # fraction of a lease
_DIRECT_AFTER: Final = 0.03  # fraction of a lease
_MIN_SUSPENSION_S: Final = 0.1

log = get_logger("leases")


class Leases:
    """Renews the sessions of all workers.

    Args:
        holders: Returns the workers whose processes exist.
        on_closed: Called with a worker whose session is closed for good.
        on_fenced: Called with True when running jobs are stopped because no renewal succeeded, and with False after the
            next one that succeeds.
        direct: A link that bypasses the pooler, if there is a URL for that.
    """

    def __init__(
        self,
        link: AnyLink,
        settings: Settings,
        *,
        holders: Callable[[], Iterable[WorkerProcess]],
        on_closed: Callable[[WorkerProcess, int], None],
        on_fenced: Callable[[bool], None],
        direct: AnyLink | None = None,
    ) -> None:
        self._link = link
        self._direct = direct
        self._settings = settings
        self._holders = holders
        self._on_closed = on_closed
        self._on_fenced = on_fenced
        self._log_throttle = LogThrottle(10.0)
        self.renewed_at = time.monotonic()
        """When the last successful renewal was sent, in monotonic seconds."""
        self._fenced = False
        self._suspensions = Suspensions()
        self._suspended_s = self._suspensions.total_s()
        self._last_tick_at = time.monotonic() + self._suspended_s
        self._resumed_at = 0.0

    async def run(self) -> None:
        """Renew the leases, and fence if that fails, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._renew_in_time())
            if self._settings.fence:
                tasks.create_task(self._fence_in_time())

    async def _renew_in_time(self) -> None:
        interval_s = self._settings.renew_every_s
        while True:
            ok = await self.renew()
            await self._sleep(interval_s if ok else min(interval_s, max(0.02, interval_s / 10)))

    async def _sleep(self, seconds: float) -> None:
        """Sleep in small steps, and return early if this process was stopped, so that leases are renewed at once."""
        started_at = time.monotonic()
        while (remaining_s := started_at + seconds - time.monotonic()) > 0 and self._resumed_at <= started_at:
            await asyncio.sleep(min(remaining_s, _SLEEP_STEP * self._settings.lease_s))
            self._detect_suspension()

    def _detect_suspension(self) -> None:
        """Detect from gaps between calls that the process was stopped or suspended, and adjust the deadlines.

        While a machine is suspended, leases expire, but the monotonic clock of all deadlines here stands still.
        """
        now, suspended_s = time.monotonic(), self._suspensions.total_s()
        if now + suspended_s - self._last_tick_at > _MAX_LOOP_GAP * self._settings.lease_s:
            self._resumed_at = now
        self._last_tick_at = now + suspended_s
        if suspended_s - self._suspended_s > _MIN_SUSPENSION_S:
            self.renewed_at -= suspended_s - self._suspended_s
            self._suspended_s = suspended_s
            for holder in self._holders():
                holder.renewed(self.renewed_at + self._settings.lease_s)

    def _seconds_until_share(self, share: float) -> float:
        """Return the seconds until *share* of the lease has passed, allowing for one renewal after a resume."""
        self._detect_suspension()
        lease_s = self._settings.lease_s
        grace_ends_at = self._resumed_at + (_MAX_LOOP_GAP + share - FENCE_AT) * lease_s
        return max(self.renewed_at + share * lease_s, grace_ends_at) - time.monotonic()

    async def renew(self) -> bool:
        """Renew all leases once. Returns whether the database answered."""
        holders = {session: holder for holder in self._holders() for session in holder.sessions()}
        sent_at, suspended_s = time.monotonic(), self._suspended_s
        if holders:
            lease_s = self._settings.lease_s
            try:
                renewed_sessions = await _send_renewal(self._link, self._direct, self._settings, list(holders))
            except (DatabaseUnavailable, DatabaseError) as error:
                self._detect_suspension()
                metrics().errors.labels("renew").inc()
                self._log_throttle.emit(
                    log.warning,
                    "lease.renewal_failed",
                    reason=first_line(error),
                    lease_left_s=round(self.renewed_at + lease_s - time.monotonic(), 1),
                )
                return False
            self._detect_suspension()
            sent_at -= self._suspended_s - suspended_s
            for session, holder in holders.items():
                if session in renewed_sessions:
                    holder.renewed(sent_at + lease_s)
                else:
                    self._on_closed(holder, session)
        self.renewed_at = sent_at
        if self._fenced:
            self._fenced = False
            self._on_fenced(False)
        return True

    async def _fence_in_time(self) -> None:
        """While no renewal succeeds, stop the running jobs before others can take them."""
        step = _SLEEP_STEP * self._settings.lease_s
        while True:
            if (remaining_s := self._seconds_until_share(FENCE_AT)) > 0:
                await asyncio.sleep(min(remaining_s, step))
                continue
            if not self._fenced:
                self._fence()
            is_late = self._seconds_until_share(_KILL_AT) <= 0
            for holder in self._holders():
                if holder.must_be_fenced and holder.runs_at_most_once:
                    holder.fence()  # it is never killed, and may have started more jobs
                elif holder.must_be_fenced and is_late:
                    holder.kill("fence")
            await asyncio.sleep(step)

    def _fence(self) -> None:
        self._fenced = True
        self._on_fenced(True)
        log.error(
            "lease.fencing",
            seconds_without_renewal=round(time.monotonic() - self.renewed_at, 1),
            lease_s=self._settings.lease_s,
            did="interrupting running jobs before other workers can claim them; they are requeued without using an "
            "attempt. Celery tasks without acks_late keep running",
            remedy="see why the database does not answer; raise SUPERVISOR_LEASE_S to survive longer outages",
        )
        for holder in self._holders():
            if holder.must_be_fenced:
                holder.fence()


async def _send_renewal(main: AnyLink, direct: AnyLink | None, settings: Settings, sessions: Sequence[int]) -> set[int]:
    """Return those of *sessions* that were renewed. If neither URL works, raise the error of *main*.

    If a pooler delays or refuses the renewal, it is sent over the *direct* URL too. That comes second, so a wrong or
    outdated one does no harm while the main URL works. Its answer counts only if it knows one of the sessions, which
    shows that it leads to the same database.
    """
    work = partial(sessions_sql.renew, schema=settings.schema_, sessions=sessions, lease_s=settings.lease_s)
    if direct is None:
        return await main.call(work)
    main_task = asyncio.create_task(main.call(work))
    try:
        await asyncio.wait([main_task], timeout=_DIRECT_AFTER * settings.lease_s)
        if not main_task.done() or main_task.exception() is not None:
            with suppress(DatabaseUnavailable, DatabaseError):  # the listener reports a direct URL that fails
                if renewed := await direct.call(work):
                    return renewed
        return await main_task
    finally:
        main_task.cancel()
        await asyncio.gather(main_task, return_exceptions=True)
