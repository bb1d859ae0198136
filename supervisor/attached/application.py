"""`supervisor_service`: a service for as long as an application runs.

Applications import this module with the package, so it imports the rest only when a service starts.
"""

from __future__ import annotations

import asyncio
import os
from contextlib import ExitStack
from types import TracebackType
from typing import Any, Final, Self

_DEFAULTS: Final = {"processes": 1, "health_port": "off", "drain_timeout_s": 5.0}


def supervisor_service(*, migrate: bool = False, start_timeout_s: float = 30.0, **settings: Any) -> ApplicationService:
    """Run a small supervisor while an application runs.

    Use it in the application's lifespan: ``async with supervisor_service():`` around the ``yield``. In a sync
    application use ``with``. The block begins when the workers take jobs, and ends when running jobs have ended.

    If a server starts several processes of the application, one of them runs the supervisor.

    Ctrl-C and SIGTERM go to the application only, and the supervisor logs to its stderr. If the application is killed,
    the supervisor lets running jobs finish and ends. If the supervisor is killed, it is started again.

    `uvicorn --reload` restarts the supervisor with the application. The start fails if the database cannot be reached
    within *start_timeout_s*.

    Args:
        migrate: Create or upgrade the schema first, as `supervisor run --migrate` does.
        start_timeout_s: How long the start may take.
        settings: Settings of the supervisor by name, such as ``handlers="shop.jobs"`` or ``queues="mail"``. The others
            are read from SUPERVISOR_* variables. If neither sets them, there is one worker, no health server, and
            running jobs have 5 seconds to finish.

    Raises:
        SupervisorError: On entry, if the supervisor cannot start. The text says why. It is SettingsInvalid,
            HandlersFailed, SchemaMissing, CitusUnsupported, PlatformUnsupported or ServiceNotReady.
    """
    return ApplicationService(settings, migrate=migrate, start_timeout_s=start_timeout_s)


class ApplicationService:
    """The supervisor of one application. Make it with `supervisor_service`.

    Attributes:
        database_url: The address of its database, inside the block. Without SUPERVISOR_DATABASE_URL it is that of the
            embedded PostgreSQL.
    """

    database_url: str

    def __init__(self, settings: dict[str, Any], *, migrate: bool, start_timeout_s: float) -> None:
        self._given = settings
        self._migrate = migrate
        self._start_timeout_s = start_timeout_s
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        from supervisor.db.configured_database import database
        from supervisor.db.queries.operator import refusals
        from supervisor.db.schema.migrate import migrate
        from supervisor.runtime.platform.windows import refuse_on_windows
        from supervisor.settings import Settings

        settings = Settings.load_with(_DEFAULTS, **self._given)
        settings = settings.model_copy(update={"until_idle_s": None})  # it ends with the application
        if settings.application_service:
            refuse_on_windows("the service", "use WSL or a container, or set SUPERVISOR_APPLICATION_SERVICE=false")
        with ExitStack() as stack:
            self.database_url = stack.enter_context(database(settings))
            if self._migrate:
                with refusals(settings.schema_):
                    migrate(self.database_url, settings.schema_, database_name=settings.database_name)
            if settings.application_service:
                from supervisor.attached.keeper import Keeper
                from supervisor.attached.service_process import ServiceSpec

                keeper = Keeper(ServiceSpec(settings, self.database_url, os.getcwd()), self._start_timeout_s)
                stack.callback(keeper.stop)
                keeper.start()
            self._stack = stack.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stack.close()

    async def __aenter__(self) -> Self:
        starting = asyncio.create_task(asyncio.to_thread(self.__enter__))
        try:
            return await asyncio.shield(starting)
        except asyncio.CancelledError:
            starting.add_done_callback(self._unwanted)
            raise

    def _unwanted(self, started: asyncio.Task[Self]) -> None:
        """End a service whose start was cancelled."""
        if not started.cancelled() and started.exception() is None:
            self._stack.close()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await asyncio.shield(asyncio.to_thread(self._stack.close))
