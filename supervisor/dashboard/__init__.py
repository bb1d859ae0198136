"""The web dashboard, for monitoring and managing jobs, queues and schedules.

    browser --HTTP--> access.py     checks the Host header and who sends the request
                      routes.py     chooses the page or the command; csrf.py checks the forms of commands
                      action_routes.py carries out a form, by the rules in submissions.py
                      database_view.py has the connections, for each database
                      pages/        reads the data of the page; shared_answers.py reads it once for all viewers
                      render.py     makes HTML or JSON from that data, with templates/ and static/

It runs alone (`supervisor dashboard`), beside the workers as a separate process of the service
(SUPERVISOR_DASHBOARD_PORT), mounted in an application (`dashboard_app`), or as a Django view (django/urls.py).
docs/dashboard.md is its manual.

Always true: the work for a page is limited, however many jobs there are. All text from the database is escaped, and the
browser runs only the scripts and styles of this package. Only a POST with the form's token changes anything.

Elsewhere: the statements (core/db/queries/dashboard.py, core/db/queries/operator.py); the connections
(db/connections/dashboard_pool.py); the workers' reports of what they run (parent/reporting/running_jobs.py).
"""

from __future__ import annotations

import re
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

from supervisor.core.runtime.package import install_extra_command
from supervisor.dashboard.users import DashboardUser, UserSource
from supervisor.errors import SettingsInvalid
lazy from supervisor.core.settings import Settings

if TYPE_CHECKING:
    from supervisor.dashboard.app import Dashboard
else:  # importing the class needs the optional packages
    Dashboard = Any

__all__ = ["DEFAULT_PORT", "DashboardUser", "dashboard_app", "missing_packages", "require_packages"]

DEFAULT_PORT = 9180
"""The default port of `supervisor dashboard`."""


def missing_packages(*, server: bool = True) -> list[str]:
    """Return the names of the packages that the dashboard requires and that are not installed."""
    required = ("starlette", "jinja2", "uvicorn") if server else ("starlette", "jinja2")
    return [name for name in required if find_spec(name) is None]


def require_packages(*, server: bool = True) -> None:
    """Raise SettingsInvalid if a package that the dashboard requires is missing. The error says how to install it."""
    if missing := missing_packages(server=server):
        raise SettingsInvalid([f"the dashboard needs {', '.join(missing)}: run {install_extra_command('dashboard')}"])


def dashboard_app(
    settings: Settings | None = None,
    *,
    database_url: str | None = None,
    guarded_elsewhere: bool = False,
    user: UserSource | None = None,
    require_user: bool = False,
    prefix: str | None = None,
) -> Dashboard:
    """Return the dashboard as an ASGI application that you can mount in Starlette, FastAPI or Litestar.

    The application needs no startup or shutdown call. It opens up to six database connections on demand, and closes
    them after 30 seconds without requests.

    Args:
        settings: The settings to use. By default, they are read from the SUPERVISOR_* environment variables.
        database_url: The connection string. By default, the dashboard shows the database or the list of databases in
            the settings.
        guarded_elsewhere: Pass True if your application authenticates requests and validates the Host header. Otherwise
            the settings must contain a token, or a user and a password.
        user: A function, sync or async, that gets each authenticated Starlette `Request` and returns a `DashboardUser`,
            a name or None. It runs on the event loop. If it raises, the request is refused. If it returns None or an
            empty name, the request is refused unless it has the dashboard's own token or password.
        require_user: Refuse every visitor without a name, even one who has the token or the password.
        prefix: The path of the mount, such as "/ops/jobs", for a framework that strips it from each request without
            setting `root_path`, as Litestar does. Starlette and FastAPI do not need it.

    Raises:
        SettingsInvalid: A package is missing, no database is configured, *prefix* is not a path, or the dashboard would
            have no authentication.
    """
    require_packages(server=False)
    from supervisor.dashboard.app import Dashboard

    settings = settings or Settings.load()
    configured_url = settings.database_url.get_secret_value() if settings.database_url else None
    if (url := database_url or configured_url) is None and not settings.database_names:
        raise SettingsInvalid(
            ["SUPERVISOR_DATABASE_URL is not set: a mounted dashboard needs the database's connection string"]
        )
    if not (guarded_elsewhere or settings.dashboard_token or settings.dashboard_password):
        raise SettingsInvalid(
            [
                "a mounted dashboard needs SUPERVISOR_DASHBOARD_TOKEN, or SUPERVISOR_DASHBOARD_USER and _PASSWORD; or "
                "dashboard_app(guarded_elsewhere=True) if your application handles authentication"
            ]
        )
    if require_user and user is None and not settings.dashboard_user_header:
        raise SettingsInvalid(["dashboard_app(require_user=True) would refuse every visitor: pass `user` too"])
    if prefix is not None and not re.fullmatch(r"(/[A-Za-z0-9._~-]+)*/?", prefix):
        raise SettingsInvalid([f"dashboard_app(prefix={prefix!r}) must be a path such as '/ops/jobs'"])
    return Dashboard(
        settings, url, guarded_elsewhere=guarded_elsewhere, user=user, require_user=require_user, prefix=prefix
    )
