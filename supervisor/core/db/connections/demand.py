"""How many connections a supervisor may open: its own, and those that Django opens for its jobs.

Elsewhere: reading Django's settings (worker/frameworks/django_demand.py); the doctor's check (doctor/checks/server.py).
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from supervisor.core.settings import Settings, is_loopback

PARENT_CONNECTIONS: Final = 7
"""The most connections of the parent process: four that its parts share; one each for renewals, LISTEN, a vacuum."""


class DjangoDatabase(NamedTuple):
    """An entry of Django's DATABASES.

    Attributes:
        hosts, ports: Comma-separated, as in libpq. `hosts` is None if a service file chooses the server.
        per_worker: The most connections that one worker opens to it.
        per_slot: The same for each slot of a worker.
        pool_sizes: The smallest and the largest size of its pool, or nothing without one.
    """

    alias: str
    hosts: str | None
    ports: str
    per_worker: int
    per_slot: int
    pool_sizes: Sequence[int]

    @property
    def has_pool(self) -> bool:
        return bool(self.pool_sizes)

    def is_at(self, host: str, port: int) -> bool:
        """Whether Django connects to this server, and not to a pooler or to another server."""
        return self.hosts is None or (
            _machine(host) in map(_machine, self.hosts.split(",")) and str(port) in self.ports.split(",")
        )


def _machine(host: str) -> str:
    return "" if host.startswith("/") or is_loopback(host) else host.lower()


def links_per_worker(settings: Settings) -> int:
    """A worker's connections besides its pool: for claims, steps and logs."""
    return 3 if settings.keep_log_days else 2


def own_connections(settings: Settings) -> int:
    """The most connections that a supervisor needs for the queue."""
    return PARENT_CONNECTIONS + settings.processes * (links_per_worker(settings) + settings.least_pool_size)


def has_default_slots(settings: Settings) -> bool:
    """Whether the user has left the number of slots to us, so that Django's connections may lower it."""
    return "concurrency" not in settings.model_fields_set and settings.celery_threads is None


def slots_for_pools(databases: Sequence[DjangoDatabase], slots: int) -> int:
    """How many of *slots* Django's pools can serve. One connection stays free, for a job that uses a second thread."""
    return max(1, min([slots, *(max(database.pool_sizes) - 1 for database in databases if database.has_pool)]))


def slots_for_server(databases: Sequence[DjangoDatabase], connections: float) -> int:
    """How many slots a worker can serve with so many *connections* to the server of *databases*."""
    always_open = min(min(database.pool_sizes, default=0) for database in databases)
    return max(1, always_open - 1, int(connections / sum(database.per_slot for database in databases)))


class DjangoDemand:
    """The connections of a supervisor and of Django to the server at *host* and *port*."""

    def __init__(self, settings: Settings, databases: Sequence[DjangoDatabase], host: str, port: int) -> None:
        self.databases = [database for database in databases if database.is_at(host, port)]
        self._workers = settings.processes
        self._is_automatic = has_default_slots(settings)
        self._own = own_connections(settings)
        self.total = self._own + self._workers * sum(database.per_worker for database in self.databases)
        least_per_worker = sum(min(database.pool_sizes, default=1) for database in self.databases)
        self._least = PARENT_CONNECTIONS + self._workers * (1 + least_per_worker)

    def __str__(self) -> str:
        terms = " + ".join(
            f"{self._workers} workers x {database.per_worker} for {'the pool of ' * database.has_pool}"
            f"DATABASES[{database.alias!r}]"
            for database in self.databases
        )
        text = f"with Django, this supervisor may open {self.total} connections ({self._own} of its own + {terms})"
        return f"{text}, or fewer while they are short" if self._is_automatic else text

    def shortage(self, limit_name: str, allowed: int) -> str | None:
        """The text of a warning, or None if the limit is high enough, or the workers can keep to it."""
        if not self.databases or (self._least if self._is_automatic else self.total) <= allowed:
            return None
        return f"{self}, but {limit_name} allows {allowed}, so jobs can fail to connect"

    @property
    def remedy(self) -> str:
        """What to do if the server does not allow that many."""
        first = (
            "lower SUPERVISOR_PROCESSES, or the size of Django's pool together with SUPERVISOR_CONCURRENCY"
            if all(database.has_pool for database in self.databases)
            else "lower SUPERVISOR_CONCURRENCY or SUPERVISOR_PROCESSES, or limit Django with OPTIONS['pool']"
        )
        return f"{first}. Or connect through a pooler, or raise the limit. See docs/running.md#connections"
