"""Limits what one user may see and do, for a dashboard that is served by Django.

A permission is an action and a subject, as in Django's admin: `view_job`, `delete_job`, `change_queue`. The first part
of a request's path gives the subject, and its method and command give the action. Changing when a schedule runs
has its own action, `override`, because `change_schedule` is given to users who may only pause or run one.

Always true: a path that is not listed here needs a permission that only superusers have.

Elsewhere: authentication (access.py); the permissions of a Django user (django/dashboard_view.py).
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from starlette.requests import Request

from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.job_results import JOB_COMMANDS
from supervisor.dashboard.schedule_timing import TIMING_COMMANDS

PERMISSIONS_SCOPE_KEY: Final = "supervisor.permissions"
_SUBJECTS: Final = {
    **dict.fromkeys(("", "overview", "charts", "jobs", "workflows", "failures"), "job"),
    **dict.fromkeys(("queues", "kinds", "needs", "health"), "queue"),
    "schedules": "schedule",
}
NAMES: Final = frozenset(
    {f"{action}_{subject}" for subject in _SUBJECTS.values() for action in ("view", "change")}
    | {f"{command.permission}_job" for command in JOB_COMMANDS.values()}
    | {"override_schedule"}
)


@dataclass(frozen=True, slots=True)
class Permissions:
    """The permissions of one user. Without *granted*, everything is allowed."""

    granted: frozenset[str] | None = None

    @classmethod
    def of(cls, request: Request) -> Permissions:
        """The permissions of the user who has sent *request*."""
        permissions: Permissions = request.scope.get(PERMISSIONS_SCOPE_KEY, cls())
        return permissions

    def may_view(self, path: str) -> bool:
        """Whether the user may open *path*. As in the admin, whoever may change something may see it."""
        return path.startswith("/static/") or self._has("view", path) or self._has("change", path)

    def may_send(self, path: str, command: str = "") -> bool:
        """Whether the user may send *command* to *path*."""
        return self._has(_action(path, command), path)

    def is_read_only(self, path: str) -> bool:
        """Whether the page at *path* has no action for the user. Some pages offer each command separately."""
        commands = JOB_COMMANDS if path in ("/jobs", "/jobs/all") else ("", *TIMING_COMMANDS)
        return not any(self.may_send(path, command) for command in commands)

    def require(self, path: str, commands: Iterable[str]) -> None:
        """Raise RequestRefused unless the user may open *path* and send all *commands* to it."""
        if not self.may_view(path):
            raise _refusal("view", path)
        for command in commands:
            if not self.may_send(path, command):
                raise _refusal(_action(path, command), path)

    def _has(self, action: str, path: str) -> bool:
        return self.granted is None or f"{action}_{_subject(path)}" in self.granted


def _subject(path: str) -> str | None:
    return _SUBJECTS.get(path.removeprefix("/").partition("/")[0].removesuffix(".json"))


def _action(path: str, command: str) -> str:
    if command in TIMING_COMMANDS and _subject(path) == "schedule":
        return "override"
    job_command = JOB_COMMANDS.get(command.strip().lower())  # as `parameters.choice` reads it
    return "change" if job_command is None else job_command.permission


def _refusal(action: str, path: str) -> RequestRefused:
    if (subject := _subject(path)) is None:
        return RequestRefused(403, "Only a superuser can open this URL.")
    return RequestRefused(403, f"You need the permission supervisor.{action}_{subject} for this.")
