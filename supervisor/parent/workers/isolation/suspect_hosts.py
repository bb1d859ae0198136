"""Chooses the worker for a suspect.

    an idle worker for suspects --> else a new one --> else, if all suspects have run for a while, the worker of the
                                                       latest one, which has the least work to lose

So a short suspect does not wait for the end of long ones. If such a shared worker dies, its jobs are suspects again,
and the wait doubles. The cause therefore runs alone for long enough in the end.

Elsewhere: when suspects are claimed (crash_suspects.py).
"""

import time
from collections.abc import Callable
from typing import Final

from supervisor.parent.workers.isolation.extra_processes import SMALL_BOARD, Extra, ExtraProcesses, Request
from supervisor.parent.workers.isolation.extra_room import ExtraRoom
from supervisor.wire.worker_config import Role

_ALONE_S: Final = 10.0
_FORGET_S: Final = 600.0  # without any suspect


class SuspectHosts:
    """The workers for suspects. None of them runs more than *max_jobs* jobs."""

    def __init__(self, processes: ExtraProcesses, room: ExtraRoom, max_jobs: int | None) -> None:
        self._processes = processes
        self._room = room
        self._max_jobs = max_jobs
        self._alone_s = _ALONE_S
        self._gone_at = 0.0
        processes.on_gone.add(self._gone)

    @property
    def has_host(self) -> bool:
        """Whether the next suspect needs no new worker."""
        return self._idle() is not None or self.all_are_long

    @property
    def all_are_long(self) -> bool:
        """Whether all suspects have run for so long that the next one should not wait for them."""
        return self._shareable() is not None

    def place(self, request: Request, *, joins: Callable[[str], bool]) -> bool:
        """Give a suspect to a worker, or return False. *joins* says with which kinds it may share one."""
        others = self._processes.of(Role.SUSPECT)
        if not others and time.monotonic() - self._gone_at > _FORGET_S:
            self._alone_s = _ALONE_S
        extra = self._idle()
        if extra is None and self._room.shortage(is_first=not others) is None:
            extra = self._processes.start(Role.SUSPECT, request.asked.needs.kind)
        if extra is None:
            extra = self._shareable(joins)
        if extra is not None:
            self._processes.give(extra, request)
        return extra is not None

    def _idle(self) -> Extra | None:
        return next((extra for extra in self._processes.of(Role.SUSPECT) if extra.is_open and not extra.calls), None)

    def _shareable(self, joins: Callable[[str], bool] = lambda _: True) -> Extra | None:
        latest: dict[Extra, float] = {}
        for extra in self._processes.of(Role.SUSPECT):
            if extra.worker is None or extra.is_leaving or extra.unanswered:
                return None
            started = extra.worker.board.started()
            if len(started) < len(extra.calls) or not started:
                return None
            if time.monotonic() - max(entry.started_ns for entry in started) / 1e9 < self._alone_s:
                return None
            is_full = len(started) >= SMALL_BOARD or (self._max_jobs is not None and extra.jobs >= self._max_jobs)
            is_taken = any(one.call.main_thread or not joins(one.needs.kind) for one in extra.calls.values())
            if not (is_full or is_taken) and extra.worker.blocked_since is None:
                latest[extra] = min(entry.started_ns for entry in started)
        return max(latest, key=latest.__getitem__, default=None)

    def _gone(self, extra: Extra) -> None:
        if extra.role is Role.SUSPECT:
            self._gone_at = time.monotonic()
            if len(extra.calls) > 1:
                self._alone_s *= 2
