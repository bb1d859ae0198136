"""The page that is shown if a request fails. It never contains a traceback.

    RequestRefused            400, 403 or 404, with the reason
    an error of the database  503, with its message and what to do
    anything else             500; only the log has the traceback

Always true: no text contains a password.
"""

from typing import Any

from starlette.exceptions import HTTPException

from supervisor.core.db.connections.link import TIMEOUT_SQLSTATES
from supervisor.core.db.queries.operator import StatementRefused
from supervisor.core.runtime.secrets import mask
from supervisor.dashboard.render import Page
from supervisor.errors import DatabaseUnavailable, SchemaMissing, SettingsInvalid, SupervisorError


class RequestRefused(HTTPException):
    """The request is refused. The text is shown to the user."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(status, text)


_TITLES = {400: "Invalid request", 403: "Refused", 404: "Not found", 405: "Wrong method", 409: "Not done"}


def page_for_error(error: Exception) -> Page:
    """The page for *error*."""
    if isinstance(error, HTTPException):
        text = error.detail if error.status_code != 405 else "This URL does not support that HTTP method."
        if error.status_code == 404 and text == "Not Found":
            text = "There is no such page."
        return _page(error.status_code, _TITLES.get(error.status_code, "Refused"), text)
    if isinstance(error, DatabaseUnavailable):
        commit_warning = " The last command may have taken effect: check before you repeat it." if error.unsure else ""
        return _page(503, "The database does not answer", mask(error.reason) + "." + commit_warning, auto_refresh=True)
    if isinstance(error, StatementRefused) and error.sqlstate in TIMEOUT_SQLSTATES:
        text = "The query took longer than a page allows, and was cancelled. Use a narrower filter, or try again."
        return _page(503, "That took too long", text, auto_refresh=True)
    if isinstance(error, StatementRefused) and error.sqlstate == "25006":
        return _page(403, "Refused", "Nothing can be changed here: the database or the dashboard is read-only.")
    if isinstance(error, StatementRefused) and error.sqlstate == "22023":
        return _page(400, "Invalid request", mask(error.reason) + ".")
    if isinstance(error, StatementRefused):
        return _page(503, "The database refused the request", mask(error.reason))
    if isinstance(error, SchemaMissing):
        return _page(503, "The schema is missing or outdated", str(error))
    if isinstance(error, SettingsInvalid):
        return _page(503, "Invalid settings", mask(str(error)))
    if isinstance(error, SupervisorError):
        return _page(400, "Refused", mask(str(error)))
    return _page(500, "An error in the dashboard", "The dashboard's log has the details. Your jobs are not affected.")


def _page(status: int, title: str, text: str, *, auto_refresh: bool = False) -> Page:
    data: dict[str, Any] = {"error": title, "reason": text}
    return Page("problem.html", title, data, refresh_s=5.0 if auto_refresh else None, status=status)
