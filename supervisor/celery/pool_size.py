"""The number of worker processes that an application's settings ask for."""

from typing import Any

from supervisor.core.runtime import this_worker
from supervisor.core.settings.fields import MAX_PROCESSES


def has_processes(app: Any) -> bool:
    """Whether the pool of *app* runs one task at a time in each process."""
    return any(name in str(app.conf.worker_pool or "prefork") for name in ("prefork", "processes", "solo"))


def of_settings(app: Any) -> int | None:
    """None if they name none. With threads or greenlets, `worker_concurrency` does not count processes."""
    if not has_processes(app):
        return None
    if "solo" in str(app.conf.worker_pool):
        return 1
    return min(max(0, int(app.conf.worker_concurrency or 0)), MAX_PROCESSES) or None


def in_this_supervisor(app: Any) -> int | None:
    """The same, but None if the supervisor's own settings decide."""
    return None if this_worker.run_options.is_concurrency_set else of_settings(app)
