"""What the dashboard holds for one database: its connections, its shared answers and its trials.

Always true: databases share none of these, so one that does not answer uses up nothing of another.
"""

from supervisor.core.db.connections.dashboard_pool import DashboardPool
from supervisor.core.settings import Settings
from supervisor.dashboard.shared_answers import STATEMENT_TIMEOUT_S, SharedAnswers
from supervisor.dashboard.trials import Trials


class DatabaseView:
    """One database, as the pages and commands reach it."""

    def __init__(self, settings: Settings, database_url: str, *, has_trials: bool = True) -> None:
        self.settings = settings
        self.has_trials = has_trials
        self.answers = SharedAnswers(
            DashboardPool(
                database_url,
                settings.schema_,
                statement_timeout_s=min(STATEMENT_TIMEOUT_S, settings.statement_timeout_s),
                connect_timeout_s=min(STATEMENT_TIMEOUT_S, settings.connect_timeout_s),
                read_only=settings.dashboard_read_only,
                name=settings.database_name,
            )
        )
        self.trials = Trials(self.answers, settings, database_url)

    async def close(self) -> None:
        """End its trials and close its connections."""
        await self.trials.close()
        await self.answers.pool.close()
