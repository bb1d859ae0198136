"""State shared by the parent's components (*groups*): settings, connections, clock and health.

Always true: nothing here depends on a group. A group stores here whatever the other groups need to know.
"""

import secrets
from typing import Final

from supervisor.core import metrics
from supervisor.core.db.connections.link import Link
from supervisor.core.db.connections.shared_links import PriorityLink, SharedLinks
from supervisor.core.runtime.clock import DbClock
from supervisor.core.settings import Settings
from supervisor.service.parent.health import HealthState
from supervisor.service.parent.idle_backoff import IdleBackoff
from supervisor.service.parent.kinds import Kinds
from supervisor.service.parent.periodic import Periodic
from supervisor.service.wire.lifeline import Lifeline

MAX_SHARED_LINKS: Final = 4
_MIN_RENEWAL_TIMEOUT_S: Final = 0.5


class Common:
    """The shared objects of one supervisor. *database_url* is the URL of the queue's database."""

    def __init__(self, settings: Settings, database_url: str) -> None:
        self.settings = settings
        self.schema = settings.schema_
        self.database_url = database_url
        self.id = secrets.randbits(63) or 1
        """Identifies the supervisor in the database and on this machine."""
        self.metrics_dir = metrics.make_directory(settings.run_dir)
        metrics.setup(self.metrics_dir, metrics.PARENT)
        self.lifeline = Lifeline(settings.run_dir, self.id)
        self.health = HealthState()
        self.clock = DbClock()
        self.links = SharedLinks(lambda: self.new_link("pg-supervisor parent"), max_links=MAX_SHARED_LINKS)
        # A renewal that hangs must be retried on a new connection, well before the lease expires.
        max_wait_s = max(_MIN_RENEWAL_TIMEOUT_S, settings.lease_s / 10)
        self.lease_link = PriorityLink(
            self.new_link("pg-supervisor leases", max_wait_s=max_wait_s), self.links, max_wait_s=max_wait_s
        )
        self.direct_link = None
        """For renewals that the pooler does not serve."""
        if settings.listen_database_url is not None:
            direct_url = settings.listen_database_url.get_secret_value()
            self.direct_link = self.new_link("pg-supervisor leases", max_wait_s=max_wait_s, url=direct_url)
        self.periodic = Periodic(self.health)
        self.idle = IdleBackoff(listening=lambda: self.health.listening)
        self.kinds = Kinds(self.links, settings, periodic=self.periodic)

    @property
    def connections(self) -> int:
        """About how many connections the parent uses: the shared ones, LISTEN, and one for leases or maintenance."""
        return self.links.open_count + 2

    def new_link(
        self, name: str, max_wait_s: float = float("inf"), statement_timeout_s: float | None = None, url: str = ""
    ) -> Link:
        """Return a Link with a connection of its own, which opens at its first use. *max_wait_s* caps its timeouts."""
        settings = self.settings
        return Link(
            url or self.database_url,
            name=name,
            statement_timeout_s=min(max_wait_s, statement_timeout_s or settings.statement_timeout_s),
            connect_timeout_s=min(max_wait_s, settings.connect_timeout_s),
        )
