"""What the handler of `when_dead` learns about a job that has ended badly, and which handlers can be one.

    @handler("order.undo")
    async def undo(job: Job, ended: Ended) -> None: ...

    @handler("order.fulfil", when_dead=undo)
    async def fulfil(job: Job, order_id: int) -> None: ...

The database writes the payload of the follow-up. It cannot decrypt, so it copies encrypted values as they are, and they
are opened here.

Elsewhere: adding the follow-up (db/schema/functions/062_follow_ups.sql); undoing a step (durable/calls/undo.py).
"""

from __future__ import annotations

import json
from typing import Any, Literal

from pydantic import BaseModel, ConfigDict, Field, field_validator, model_validator

from supervisor.model.outcome import Cancel
from supervisor.model.steps import MAX_ENDED_BYTES
from supervisor.runtime import encryption


class EndedStep(BaseModel):
    """A step, a `step_transaction` or a `gather` of a job that has ended.

    Attributes:
        name: As the handler has named it.
        value: What it returned, as plain JSON. None if it is unfinished, and for a gather.
        number: Which use of its name it is, from 1.
        item: Its `item`: a whole number, or else a text. None if it has none.
        interrupted: Whether it is unfinished because of a crash, a cancellation or a timeout, not an error of its own.
        has_compensation: Whether its workflow declared a compensation for it when it began.
    """

    model_config = ConfigDict(frozen=True)

    name: str
    value: Any = None
    number: int = 1
    item: int | str | None = None
    interrupted: bool = Field(False, exclude=True, repr=False)
    has_compensation: bool = Field(False, exclude=True, repr=False)

    @property
    def label(self) -> str:
        """Its name as operators write it."""
        return self.name if self.number == 1 else f"{self.name}#{self.number}"

    @model_validator(mode="before")
    @classmethod
    def _read(cls, given: Any) -> Any:
        if isinstance(given, dict) and given.get("identity"):
            known = _opened(given["identity"])
            given = {**given, "item": known.get("item"), "has_compensation": "compensation" in known}
        return _with_stored(given, "value")


class EndedJob(BaseModel):
    """A job that an ended job has gathered.

    Attributes:
        id, kind: Those of the job. The kind is None if the history does not have it.
        status: done, dead or cancelled. One that other jobs need too may still be queued or running.
        result: What it returned, as plain JSON. Only the first jobs have theirs if all together exceed 8 MiB.
    """

    model_config = ConfigDict(frozen=True)

    id: int
    kind: str | None = None
    status: str = "done"
    result: Any = None

    @model_validator(mode="before")
    @classmethod
    def _read(cls, given: Any) -> Any:
        return _with_stored(given, "result")


class Ended(BaseModel):
    """A job that is dead or cancelled, as it was at that moment.

    The handler of `when_dead` gets it, in a job with the headers and tags of the ended one. That handler needs no
    other argument, and is no batch handler. It has no `unique_key`, `ordering_key`, `start_within` or key with braces.
    A job that is retried and ends badly again gets another follow-up, unless its first one is still to come.

    To test a follow-up alone, give it `Ended(id=7, kind="order.fulfil", steps=[EndedStep(name="charge", value=1)])`.

    Attributes:
        id, kind, status: Those of the job.
        reason: Why it has ended, as in the view `jobs`: attempts, crashes, deadline, expired, operator and others.
        error: Its last error, if it had one.
        payload: Its arguments by name, as plain JSON. For a task of Django it has `args` and `kwargs`.
        unfinished: The steps that it is known to have begun and not finished. They may have had effects.
        gathers: Its gathers. A retry repeats one only if it is undone itself, and then with new jobs.
        jobs: The jobs that it has gathered, up to 50,000. The follow-up begins when its own ones have stopped.
    """

    model_config = ConfigDict(frozen=True)

    id: int
    kind: str
    status: Literal["dead", "cancelled"] = "dead"
    reason: str = "attempts"
    error: str | None = None
    payload: dict[str, Any] = Field(default_factory=dict, repr=False)
    kept_steps: list[EndedStep] | None = Field(default_factory=list, alias="steps", repr=False)
    unfinished: list[EndedStep] = Field(default_factory=list)
    gathers: list[EndedStep] = Field(default_factory=list)
    jobs: list[EndedJob] = Field(default_factory=list, repr=False)

    @property
    def steps(self) -> list[EndedStep]:
        """The steps that it has finished, in the order in which they ended and under the names that they had then.

        Raises:
            Cancel: They were too large to be handed on. The follow-up is dead then.
        """
        if self.kept_steps is None:
            raise Cancel(
                f"the payload and the steps of job {self.id} had more than {MAX_ENDED_BYTES >> 20} MiB, so its steps "
                f"were not handed on: read them with get_job(conn, {self.id})"
            )
        return self.kept_steps

    @field_validator("payload", mode="before")
    @classmethod
    def _read(cls, given: Any) -> Any:
        return _opened(given)


def _with_stored(given: Any, field: str) -> Any:
    """Read the value that the database has added as a JSON text, which keeps the order of keys, or encrypted."""
    if not isinstance(given, dict) or "stored" not in given:
        return given
    stored = given["stored"]
    return {**given, field: json.loads(stored) if isinstance(stored, str) else _opened(stored)}


def _opened(value: Any) -> Any:
    if encryption.key_of(value) is None:
        return value
    return json.loads(encryption.open_(json.dumps({name: value[name] for name in ("key_id", "encrypted")})))
