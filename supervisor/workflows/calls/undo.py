"""Implements `job.undo`: a step in a failure handler that compensates a step of the failed or cancelled job.

    the function runs as a step --> a transaction of the failure handler marks the original step as undone

Always true: the original job does not run in between. If it is retried, it waits until its failure handler is done.

Elsewhere: what a retry repeats (core/features/failure_handlers/sql/compensation.sql).
"""

import inspect
import json
from collections.abc import Callable
from dataclasses import replace
from functools import cached_property
from typing import Any

from supervisor.core.db.statements import DEFAULT_SCHEMA
from supervisor.core.features.failure_handlers.queries import step_undone
from supervisor.core.model import long_numbers
from supervisor.core.model.child_job import ChildRecord
from supervisor.core.model.ended import EndedStep, RecordedWork
from supervisor.core.model.steps import (
    MAX_SERIES_STEP_BYTES,
    MAX_STEP_NAME_BYTES,
    ON_FAILURE_SOURCE_JOB_HEADER,
    ROUND_HEADER,
    SEED_HEADER,
    WHEN_DEAD_SOURCE_JOB_HEADER,
    seed_of,
)
from supervisor.core.runtime.encryption import unseal
from supervisor.workflows.calls.function_steps import FunctionSteps
from supervisor.workflows.calls.step import StepFunction
from supervisor.workflows.journal.keys import Keys, Use
from supervisor.workflows.values.forms import ANYTHING
lazy from supervisor.workflows.calls.lost_calls import LostCalls


class Undoing(FunctionSteps):
    """The part of the step API that only failure handlers and compensation jobs use."""

    _lost_calls: LostCalls | None = None

    def undo(self, finished: EndedStep, as_step: Callable[[str], Any]) -> Any:
        """Call *as_step* with a step name, then mark *finished* as undone. On the event loop, return a coroutine."""
        if not isinstance(finished, EndedStep):
            self.refuse("undo", "the first argument must be one of `ended.steps`: undo(step, function, *args)")
        headers = json.loads(self.run.job.headers)
        if ON_FAILURE_SOURCE_JOB_HEADER in headers:
            self.refuse(
                "undo",
                "an on_failure handler cannot compensate steps, because a retry of the job does not wait for it. Use "
                "when_dead instead",
            )
        label = finished.label.encode()[: MAX_STEP_NAME_BYTES - len("undone ")].decode(errors="ignore").rstrip()
        self.note_reversal(f"undo {label}", self.recorded_work.of_step(finished))
        answer = as_step(f"undo {label}")
        ended_id = headers.get(WHEN_DEAD_SOURCE_JOB_HEADER)
        if ended_id is None:  # a test or an operator enqueued this job directly
            return answer
        schema = self.host.schema or DEFAULT_SCHEMA  # `supervisor check` has no schema, and runs no query
        note = step_undone(schema, ended_id, self.run.job.id, finished.name, finished.number)

        def as_transaction(write: Callable[[Any], object]) -> Any:
            return self.step(f"undone {label}", write, (), None, 1, None, 0, None, kind="transaction")

        def mark(conn: Any) -> None:
            conn.execute(*note)

        async def mark_async(conn: Any) -> None:
            await conn.execute(*note)

        async def after() -> Any:
            value = await answer
            await as_transaction(mark_async)
            return value

        if inspect.iscoroutine(answer):
            return after()
        as_transaction(mark)
        return answer

    def outcome_of_child(self, job_id: int) -> Any:
        """Read a child job whose result is not in the payload, as a step. Return the data of an `EndedJob`."""

        async def read() -> object:
            [child] = await self.host.steps.gathered(self.run, call.name, 1, [job_id])
            result = {} if child.value is None else {"result": json.loads(child.lossless_result_json or child.value)}
            return {"id": job_id, "kind": child.kind, "status": child.status or "gone", **result}

        def read_in_thread() -> object:
            return self.conductor.finish(read())

        function = read if self.is_on_loop() else read_in_thread
        call = self.new_call("read child job", "step", (), function, job_id)
        call.max_bytes = MAX_SERIES_STEP_BYTES
        return StepFunction(self, call, ANYTHING, function, (), None, 1, None).execute()

    def ended_data(self) -> dict[str, Any]:
        """Read the argument from the payload. Users pass `Ended` to steps, so a new field would change digests."""
        data: dict[str, Any] = long_numbers.loads(unseal(self.run.job.payload))["ended"]
        return data

    @cached_property
    def recorded_work(self) -> RecordedWork:
        """Read the failed job's work from the payload of a failure handler. Only a job with a seed needs it."""
        if seed_of(self.run.job.id, self.run.job.headers) is None:
            return RecordedWork({})
        arguments = json.loads(unseal(self.run.job.payload)).values()
        return RecordedWork(next((value for value in arguments if isinstance(value, dict) and "gathers" in value), {}))

    def key_of_child(self, job_id: int, record: ChildRecord, name: str, item: int | str | None, number: int) -> str:
        """Return the key that a child job has recorded for a step, or else the key that it derives for that step."""
        recorded = [
            identity.get("key")
            for step, identity in record.steps
            if step == name and str(identity.get("item")) == str(item)
        ]
        if 0 < number <= len(recorded) and recorded[number - 1]:
            return str(recorded[number - 1])
        headers = json.dumps({ROUND_HEADER: record.restarts or 0, SEED_HEADER: record.seed})
        child = replace(self.run.job, id=job_id, created_at=record.created_s or 0.0, headers=headers)
        return Keys(child).upcoming_key(Use(name, number, item, "", number))

    def note_reversal(self, name: str, work: str | None, item: str | None = None) -> None:
        """Derive the key of the upcoming step *name* from the *work* of the failed job that it reverses."""
        self._keys.note_reversal(name, item, work)

    def lost_calls(self) -> LostCalls:
        """Return what runs this compensation job's steps for calls without a result."""
        if self._lost_calls is None:
            self._lost_calls = LostCalls(self)
        return self._lost_calls
