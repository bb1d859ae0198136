"""Rehearsals and canaries that operators start on the page Failures. They go on after the request that started them.

    page Failures --start--> a task per failure: rehearse a sample, or retry growing shares of its dead jobs
                  <--texts--

Always true: there is one trial per failure at a time. A canary ends with the dashboard's process: the jobs that it has
not retried stay dead.

Elsewhere: rehearsing (tools/rehearsal/); the rounds of a canary (core/control/canary.py).
"""

import asyncio
import shlex
from collections.abc import Container
from dataclasses import dataclass
from typing import Any, Final

from supervisor import rehearsal
from supervisor.core.control.canary import POLL_INTERVAL_S, Canary
from supervisor.core.control.job_commands import RetryJobs
from supervisor.core.control.paging import BatchCursor
from supervisor.core.db.queries.failures import dead_kinds
from supervisor.core.runtime.log import get_logger
from supervisor.core.settings import Settings
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.errors import SupervisorError

REHEARSAL_SAMPLE_SIZE: Final = 20
_CANARY_SHARE: Final = 0.01
_MAX_FINISHED_TRIALS: Final = 50

log = get_logger("dashboard")


@dataclass(slots=True)
class Trial:
    """What is under way for one failure, or how it has ended."""

    mode: str
    failure: str
    kind: str | None
    text: str = "Starting"
    running: bool = True
    is_ok: bool = True
    is_stopped: bool = False
    task: asyncio.Task[None] | None = None

    def ask_for_code(self) -> None:
        """Say that this process lacks the application's handlers, and what to do."""
        options = shlex.join(["--failure", self.failure, *(["--kind", self.kind] if self.kind else [])])
        command = f"supervisor jobs retry {options} --rehearse {REHEARSAL_SAMPLE_SIZE}"
        self.text = (
            f"A dry run needs your application's code. Run `{command}` where your workers run, or "
            f"start the dashboard there with the same SUPERVISOR_HANDLERS. Here, {self.text}"
        )


class Trials:
    """The trials of one dashboard."""

    def __init__(self, answers: SharedAnswers, settings: Settings, database_url: str) -> None:
        self._answers = answers
        self._settings = settings
        self._url = database_url
        self._trials: dict[str, Trial] = {}

    def texts(self) -> dict[str, dict[str, Any]]:
        """What people see of each trial, by failure."""
        return {
            failure: {"what": trial.mode, "text": trial.text, "running": trial.running, "good": trial.is_ok}
            for failure, trial in self._trials.items()
        }

    def start(self, failure: str, kind: str | None, mode: str, start: BatchCursor, left_out: Container[int]) -> None:
        """Begin a trial for the jobs of *kind*, or all, up to *start* and without *left_out*. Raises RequestRefused."""
        earlier = self._trials.pop(failure, None)
        if earlier is not None and earlier.running:
            self._trials[failure] = earlier
            name = "dry run" if earlier.mode == "rehearsal" else earlier.mode
            raise RequestRefused(409, f"A {name} is already in progress for this failure.")
        for old in [name for name, trial in self._trials.items() if not trial.running][: -_MAX_FINISHED_TRIALS or None]:
            del self._trials[old]
        trial = self._trials[failure] = Trial(mode, failure, kind)
        work = self._rehearse(trial, start) if mode == "rehearsal" else self._retry(trial, start, left_out)
        trial.task = asyncio.get_running_loop().create_task(self._run_trial(trial, work))

    def stop(self, failure: str) -> bool:
        """End a canary: the jobs that it has not retried stay dead. False if it had not run, or has ended by itself."""
        trial = self._trials.get(failure)
        if trial is not None and trial.task is not None and trial.task.cancel():
            trial.is_stopped = True
        return trial is not None and trial.is_stopped

    async def close(self) -> None:
        """End all trials."""
        for failure in self._trials:
            self.stop(failure)

    async def _run_trial(self, trial: Trial, work: Any) -> None:
        try:
            await work
        except asyncio.CancelledError:
            trial.text, trial.is_ok = f"{trial.text}. Stopped by an operator", False
        except SupervisorError as error:
            trial.text, trial.is_ok = str(error).partition("\n")[0], False
            if isinstance(error, rehearsal.RehearsalFailed):
                trial.ask_for_code()
        except Exception as error:
            log.error("dashboard.fault", path="/failures", exc_info=error)
            trial.text, trial.is_ok = "Unexpected error: see the dashboard's log", False
        finally:
            trial.running = False
            self._answers.invalidate()

    async def _ids(self, trial: Trial, start: BatchCursor) -> list[int]:
        selection = RetryJobs.select({"failure": trial.failure, "kind": trial.kind}, any_name=True)
        dead_ids = [job_id async for ids, _ in self._answers.batches(selection, start) for job_id in ids]
        orphans = await self._answers.read_long_operation(lambda schema: RetryJobs().orphans_among(schema, dead_ids))
        return [job_id for job_id in dead_ids if job_id not in orphans]

    async def _rehearse(self, trial: Trial, start: BatchCursor) -> None:
        ids = await self._ids(trial, start)
        schema = self._answers.pool.schema
        jobs = await self._answers.pool.run_read_only(dead_kinds, rehearsal.sample(ids, REHEARSAL_SAMPLE_SIZE))
        trial.text = f"Dry run of {len(jobs)} {'job' if len(jobs) == 1 else 'jobs'} in progress"
        results = await asyncio.to_thread(
            rehearsal.rehearse,
            self._url,
            schema,
            self._settings.modules,
            jobs,
            statement_timeout_s=self._settings.statement_timeout_s,
        )
        groups = rehearsal.grouped(results)
        trial.is_ok = all(result.end in rehearsal.GOOD for result in groups)
        trial.text = "; ".join(result.text for result in groups) or "None of these jobs is still dead"
        if any(result.end == "no_handler" for result in groups):
            trial.ask_for_code()

    async def _retry(self, trial: Trial, start: BatchCursor, left_out: Container[int]) -> None:
        canary = Canary([job_id for job_id in await self._ids(trial, start) if job_id not in left_out], _CANARY_SHARE)
        while True:
            await self._answers.run_and_commit(canary.advance)
            trial.text, trial.is_ok = canary.text, canary.state != "stopped"
            if canary.state != "running":
                return
            await asyncio.sleep(POLL_INTERVAL_S)
