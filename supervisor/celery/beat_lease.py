"""The lease that lets one supervisor of an application run beat. It is a key in `celery_state`."""

import json
import threading
import time
import uuid
from collections.abc import Iterable
from typing import Final

from supervisor.celery import store

LEASE_S: Final = 10.0
RENEW_INTERVAL_S: Final = 2.0


class BeatLease:
    """The lease of the application *name*. Any thread may use it. Its methods raise DatabaseUnavailable."""

    def __init__(self, name: str) -> None:
        self._key = f"beat of {name}"
        self._holder = uuid.uuid4().hex
        self._entries_key = f"beat entries of {name}"
        self._expires_at = 0.0
        self._lock = threading.Lock()

    @property
    def is_held(self) -> bool:
        """Whether this process has held it without a gap since `try_acquire`."""
        return time.monotonic() < self._expires_at

    def try_acquire(self) -> bool:
        """Take it. False if another supervisor has it."""
        with self._lock:
            return self._acquire_or_extend()

    def renew(self) -> None:
        """Extend it, unless it has expired: another supervisor may have fired schedules since."""
        with self._lock:
            if self.is_held:
                self._acquire_or_extend()

    def release(self) -> None:
        """Let another supervisor take it at once."""
        with self._lock:
            if self.is_held:
                self._expires_at = 0.0
                store.hold(self._key, self._holder, 0)

    def is_held_by_peer(self) -> bool:
        """Whether another supervisor has it."""
        return any(holder != self._holder for _, holder in store.read([self._key]))

    def publish_entries(self, names: Iterable[str]) -> None:
        """Tell the other supervisors which entries of `beat_schedule` this holder has."""
        store.publish(self._entries_key, json.dumps({self._holder: sorted(names)}))

    def entries_of_holder(self) -> list[str] | None:
        """What the present holder has published. None if it has not yet."""
        values = dict(store.read([self._key, self._entries_key]))
        entries_by_holder: dict[str, list[str]] = json.loads(values.get(self._entries_key, "{}"))
        return entries_by_holder.get(values.get(self._key, ""))

    def _acquire_or_extend(self) -> bool:
        requested_at = time.monotonic()
        self._expires_at = requested_at + LEASE_S if store.hold(self._key, self._holder, LEASE_S) else 0.0
        return self.is_held
