"""Operators who restore a backup. They type the commands of a procedure, with the rights of an operator.

They know the shop's code, and can read the provider's records.
"""

import io
import json
import shlex
from contextlib import redirect_stderr, redirect_stdout
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from typer.main import get_command

from supervisor.tools.cli.app import app
from tests.restores import shop
from tests.restores.manual_commands import EXAMPLE_IDS, commands_of_manual, fill
from tests.restores.world import SAGAS

_OF_0_9_0 = (
    "supervisor jobs list --status queued --status running --limit 10000",
    f"supervisor jobs cancel {EXAMPLE_IDS} --skip-compensation --dry-run",
    f"supervisor jobs cancel {EXAMPLE_IDS} --skip-compensation --yes",
)
_COMMAND = get_command(app)


@dataclass
class Incident:
    """What an operator can find out: when the database was lost, and what has happened since the backup."""

    lost_at: datetime
    calls: list[shop.Call]
    finished: frozenset[int]
    shipped: set[str]  # at any time


@dataclass
class Seen:
    """What the commands have listed, and the jobs that the operator has cancelled."""

    schedules: list[dict[str, Any]] = field(default_factory=list)
    jobs: list[dict[str, Any]] = field(default_factory=list)
    cancelled: list[int] = field(default_factory=list)


class ByTheManual:
    def __init__(self, url: str) -> None:
        self._url = url
        self._lines = self.lines()

    def lines(self) -> list[str]:
        return commands_of_manual()

    def follow(self, incident: Incident, *, only_look: bool) -> Seen:
        seen = Seen()
        for line in self._lines:
            if only_look and "--dry-run" not in line and " list " not in line:
                continue
            if EXAMPLE_IDS in line and not seen.cancelled:
                continue
            answer = self._type(fill(line, incident.lost_at, seen.cancelled))
            if "schedules" in answer:
                assert "--dry-run" in line or answer["schedules"] == seen.schedules, "the preview was wrong"
                seen.schedules = answer["schedules"]
            elif " list " in line:
                seen.jobs = answer["jobs"]
                seen.cancelled = [] if only_look else [job["id"] for job in seen.jobs if self.cancels(job, incident)]
        return seen

    def cancels(self, job: dict[str, Any], incident: Incident) -> bool:
        """Step 2 of the manual."""
        if job["kind"] not in (*SAGAS, "restores.invoice"):
            return False
        shown = self._type(f"supervisor jobs show {job['id']}")
        if job["kind"] == "restores.order" and shown["payload"]["subject"].startswith("trip"):
            return False  # a child job: its workflow decides
        actions = [call.action for call in incident.calls if call.subject == subject_of(shown)]
        if job["kind"] == "restores.invoice":  # it enqueues a job, which may use `step_key`
            return bool(actions) and not shown["payload"]["business_key"]
        return self._is_unsafe_saga(shown, actions, subject_of(shown) in incident.shipped)

    def _is_unsafe_saga(self, job: dict[str, Any], actions: list[str], is_complete: bool) -> bool:
        is_late = job["finish_by"] is not None and datetime.fromisoformat(job["finish_by"]) <= datetime.now(UTC)
        return (is_late and (is_complete or bool(actions))) or any(action.startswith("refund") for action in actions)

    def _type(self, line: str) -> dict[str, Any]:
        words = [*shlex.split(line, comments=True)[1:], "--json", "--database-url", self._url]
        with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as err:
            code = _COMMAND.main(words, "supervisor", standalone_mode=False)
        assert not code, f"{line}: exit code {code}\n{out.getvalue()}{err.getvalue()}"
        return json.loads(out.getvalue())


class ByKeysAlone(ByTheManual):
    """Leaves out the manual's rule about sagas, to show that it is needed."""

    def _is_unsafe_saga(self, job: dict[str, Any], actions: list[str], is_complete: bool) -> bool:
        return False


class ByRelease09(ByTheManual):
    """The procedure of 0.9.0: list the unfinished jobs, and cancel those that have finished since the backup."""

    def lines(self) -> list[str]:
        return list(_OF_0_9_0)

    def cancels(self, job: dict[str, Any], incident: Incident) -> bool:
        return job["id"] in incident.finished


def subject_of(job: dict[str, Any]) -> str | None:
    """The subject of a job with this payload and these headers. A compensation has none."""
    if "tick" in job["headers"]:
        return shop.run_of(job["headers"]["schedule"], datetime.fromisoformat(job["headers"]["tick"]))
    return job["payload"]["args"][0] if job["kind"] == "restores.remind" else job["payload"].get("subject")


PROCEDURES = {"manual": ByTheManual, "keys-alone": ByKeysAlone, "0.9.0": ByRelease09}
