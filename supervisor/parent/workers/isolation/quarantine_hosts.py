"""Chooses the workers for the jobs of quarantined kinds, and says how many more of them may be claimed.

A worker that is starting gets one call. Once it is ready, it gets as many as its pacing allows.

Elsewhere: the rules (extra_policy.py); which kinds are quarantined (quarantine.py).
"""

from collections import Counter

from supervisor.parent.workers.isolation.extra_policy import host_for
from supervisor.parent.workers.isolation.extra_processes import Extra, ExtraProcesses, Request
from supervisor.parent.workers.isolation.extra_room import ExtraRoom
from supervisor.wire.scoreboard_layout import kind_on_board
from supervisor.wire.worker_config import Role


class QuarantineHosts:
    """The quarantine workers. There are *regular* other workers, and each scoreboard has so many *entries*."""

    def __init__(self, processes: ExtraProcesses, room: ExtraRoom, *, regular: int, entries: int) -> None:
        self._processes = processes
        self._room = room
        self._regular = regular
        self._entries = entries

    def of(self, kind: str) -> list[Extra]:
        """The open workers of *kind*, which may be cut as on a scoreboard."""
        hosts = self._processes.of(Role.QUARANTINE)
        return [extra for extra in hosts if extra.is_open and kind in (extra.kind, kind_on_board(extra.kind))]

    def place(self, request: Request) -> bool:
        """Give a call to a worker. Return False if it has to wait."""
        kind, jobs = request.asked.needs.kind, len(request.asked.call.runs)
        hosts = self.of(kind)
        loads = [len(extra.calls) if self._free(extra, jobs) else self._entries for extra in hosts]
        may_start = 0 not in loads and self._may_start(hosts)
        chosen = host_for(loads, may_start=may_start, processes=self._regular, most_calls=self._entries)
        if chosen is not None:
            extra = hosts[chosen] if chosen < len(hosts) else self._processes.start(Role.QUARANTINE, kind)
            self._processes.give(extra, request)
        return chosen is not None

    def offer(self, kind: str) -> int:
        """How many more calls of *kind* could be placed."""
        hosts = self.of(kind)
        return sum(self._free(extra, 1) for extra in hosts) or int(self._may_start(hosts))

    def give_way(self) -> bool:
        """Close a worker, so that another purpose gets its turn. Return False if there is none."""
        hosts = self._processes.of(Role.QUARANTINE)
        if hosts and all(extra.is_open for extra in hosts):
            per_kind = Counter(extra.kind for extra in hosts)
            self._processes.close(min(hosts, key=lambda one: (bool(one.calls), -per_kind[one.kind])))  # else the oldest
        return bool(hosts)

    def _may_start(self, hosts: list[Extra]) -> bool:
        if len(hosts) >= max(2, self._regular) or any(extra.is_starting for extra in hosts):
            return False
        return self._room.starts_left() > 0 and self._room.shortage(is_first=not hosts) is None

    def _free(self, extra: Extra, jobs: int) -> int:
        calls = [asked.call for asked in extra.calls.values()]
        # Large batches fill a scoreboard before they fill the slots.
        if sum(len(call.runs) for call in calls) + jobs > self._entries or any(call.main_thread for call in calls):
            return 0
        return max(0, extra.takes - len(calls))
