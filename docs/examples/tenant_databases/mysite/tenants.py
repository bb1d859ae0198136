from contextvars import ContextVar

from supervisor.django import worker_database

tenant: ContextVar[str | None] = ContextVar("tenant", default=None)  # your middleware sets it for each request


class Router:
    def db_for_write(self, model, **hints):
        return tenant.get() or worker_database()

    db_for_read = db_for_write
