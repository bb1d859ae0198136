"""The errors of this package: one class for each cause that a caller can act on.

Each error has its facts as fields, and its text is one line: what happened, with
its numbers, and what to do. A text never contains a secret or the values of a
payload, because errors end up in logs, in the database and on screens.

    SupervisorError
      InvalidJob, InvalidEvent, InvalidQueue,
      InvalidSchedule, InvalidHandler,
      InvalidHook                       the caller's input is invalid; nothing was sent
      UniqueConflict                    another job holds the unique key, and the call has on_conflict="raise"
      UnknownKind, UnknownArguments     the job needs workers of another version, or with other handlers
      CannotDecrypt                     a stored value is encrypted with a key that this process does not have
      PayloadInvalid                    no worker can run the job
      InvalidResult                     the handler returned a value that cannot be stored
      InvalidStep                       a step cannot be run as it is written, or its stored value does not fit
      SignalTimeout, MessageTimeout, BranchCancelled,
      StepTimeout, JobsFailed           what a job has waited for did not come, or has failed
      MessageRefused                    the job takes no message; nothing was sent
      IllegalMove, LeaseLost            a write was refused, because the job is in another state or at another worker
      NotExactlyOnce                    a write was refused, because it would not commit with the end of its job
      JobUnknown, ResultGone, JobFailed,
      JobCancelled, CannotWait,
      StreamGone                        there is no result to wait for, or no stream to read
      DatabaseUnavailable               the database does not answer
      SessionClosed                     the worker lost its session, because it was taken for dead
      SchemaMissing, SchemaTooNew       the schema does not fit this release
      CitusUnsupported                  the queue cannot work in this set-up of Citus
      NodeUnknown                       no single Citus node has the rows that were asked for
      PlatformUnsupported               the call does not run on Windows
      SettingsInvalid, HandlersFailed,
      BrokerRefused, ServiceNotReady    the process cannot start

Elsewhere: what a handler raises on purpose (model/outcome.py).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, ClassVar, NamedTuple


class SupervisorError(Exception):
    """The base of all errors raised by this package. Their texts never contain a payload or a secret."""


class _Refused(SupervisorError, ValueError):
    """Input was refused before any statement was sent. The caller's transaction is unchanged.

    Attributes:
        field: The argument or option that was refused.
        reason: What is wrong with it.
    """

    _what: ClassVar[str]

    def __init__(self, field: str, reason: str) -> None:
        super().__init__(field, reason)
        self.field = field
        self.reason = reason

    def __str__(self) -> str:
        return f"{self._what} refused: {self.field}: {self.reason}"


class InvalidJob(_Refused):
    """A job was refused before any statement was sent. The caller's transaction is unchanged.

    A value cannot be stored, or would not be read back unchanged. Or the connection is closed, was returned to its
    pool, or is not to PostgreSQL.

    Attributes:
        field: The path of the invalid value: ``queue``, ``payload.items[3].name``.
        reason: Why it is invalid. It does not quote the value.
    """

    _what = "job"


class InvalidEvent(InvalidJob):
    """An event was refused before any statement was sent. It has the same attributes as InvalidJob."""

    _what = "event"


class InvalidQueue(_Refused):
    """Settings of a queue were refused before any statement was sent. The caller's transaction is unchanged.

    Attributes:
        field: The invalid setting.
        reason: Why it is invalid.
    """

    _what = "queue settings"


class InvalidSchedule(_Refused):
    """A cron entry, or a command for one, was refused.

    The caller's transaction can go on, unless only the database could tell. It is aborted if the entry does not exist,
    if a retired entry is to run, or if `add_schedule` gets a name that a handler declares.

    Attributes:
        field: The invalid value: cron, tz, missed, payload, name, by.
        reason: Why it is invalid.
    """

    _what = "schedule"


class _KindError(SupervisorError):
    """The base of errors that concern one kind of jobs.

    Attributes:
        kind: The kind of the handler or the job.
        reason: What is wrong.
    """

    def __init__(self, kind: str, reason: str) -> None:
        super().__init__(kind, reason)
        self.kind = kind
        self.reason = reason


class InvalidHandler(_KindError, ValueError):
    """A function cannot be a handler as it is declared. This is raised while its module is imported."""

    def __str__(self) -> str:
        return f"handler {self.kind!r} refused: {self.reason}"


class InvalidHook(SupervisorError, ValueError):
    """A function cannot be a hook as it is declared. This is raised while its module is imported.

    Attributes:
        name: The module and the name of the function.
        reason: What is wrong.
    """

    def __init__(self, name: str, reason: str) -> None:
        super().__init__(name, reason)
        self.name = name
        self.reason = reason

    def __str__(self) -> str:
        return f"hook {self.name} refused: {self.reason}"


class UniqueConflict(SupervisorError):
    """Another job holds the unique key, and the call has ``on_conflict="raise"``.

    The call enqueued nothing. The caller's transaction is not aborted and can go on.

    Attributes:
        unique_key: The key. If the call had several jobs, the first key that is taken.
        job_id: The job that holds the key.
        more: How many other jobs of the same call have a key that is taken.
    """

    def __init__(self, unique_key: str, job_id: int, more: int = 0) -> None:
        super().__init__(unique_key, job_id, more)
        self.unique_key = unique_key
        self.job_id = job_id
        self.more = more

    def __str__(self) -> str:
        rest = f"; {self.more} more jobs of this call have a key that is taken" if self.more else ""
        return f"unique key {self.unique_key!r} is held by job {self.job_id}{rest}; nothing was enqueued"


class UnknownKind(SupervisorError):
    """This worker has no handler for the job's kind, neither by name nor by alias.

    Attributes:
        kind: The job's kind.
    """

    def __init__(self, kind: str) -> None:
        super().__init__(kind)
        self.kind = kind

    def __str__(self) -> str:
        return (
            f"this worker has no handler for kind {self.kind!r}: the job is put back for workers that have one. "
            "If none has, add the handler's module to SUPERVISOR_HANDLERS. If the handler was renamed, give it "
            "aliases=(old name,)"
        )


class CannotDecrypt(SupervisorError):
    """A stored value is encrypted, and this process cannot decrypt it.

    Attributes:
        key_id: The id of the key that is needed.
        known: The ids of the keys that this process has.
        damaged: Whether it has the key, but the value was changed since it was encrypted.
    """

    def __init__(self, key_id: str, known: Sequence[str] = (), *, damaged: bool = False) -> None:
        super().__init__(key_id, tuple(known))
        self.key_id = key_id
        self.known = tuple(known)
        self.damaged = damaged

    def __str__(self) -> str:
        if self.damaged:
            return f"the value was changed after it was encrypted with key {self.key_id}, and cannot be read"
        has = f"has only {', '.join(self.known)}" if self.known else "is not set here"
        return (
            f"the value is encrypted with key {self.key_id}, and SUPERVISOR_PAYLOAD_KEYS {has}: "
            "add that key, and restart this program"
        )


class PayloadInvalid(_KindError):
    """A stored payload does not fit the parameters of its handler. The reason names fields, never values."""

    def __str__(self) -> str:
        return f"payload does not fit the handler of kind {self.kind!r}: {self.reason}"


class UnknownArguments(PayloadInvalid):
    """A stored payload has arguments that this version of its handler does not take. A newer version may take them."""

    def __str__(self) -> str:
        return (
            f"the handler of kind {self.kind!r} does not take all arguments in this version: {self.reason}. The job is "
            "put back for workers of a newer version. If there is none, enqueue it without these arguments"
        )


class InvalidResult(_KindError, ValueError):
    """A handler with `result_for` returned a value that cannot be stored. The job is then dead at once."""

    def __str__(self) -> str:
        return f"the result of kind {self.kind!r} cannot be stored: {self.reason}"


class InvalidStep(_KindError, ValueError):
    """A step of a job cannot be run, stored or read back. The job is then dead at once. Do not catch it.

    Attributes:
        kind: The job's kind.
        step: The name of the step.
        reason: Why, and what to do. It quotes no value.
    """

    def __init__(self, kind: str, step: str, reason: str) -> None:
        super().__init__(kind, reason)
        self.args: tuple[str, str, str] = (kind, step, reason)
        self.step = step

    def __str__(self) -> str:
        return f"step {self.step!r} of kind {self.kind!r}: {self.reason}"


class SignalTimeout(SupervisorError, TimeoutError):
    """A job has waited for a signal, and it did not come in time. If the handler does not catch this, the job is dead.

    Attributes:
        name: The name of the signal.
    """

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.name = name

    def __str__(self) -> str:
        return f"no signal {self.name!r} came in time: send it and retry the job, or catch SignalTimeout in the handler"


class BranchCancelled(SupervisorError):
    """A handler has asked for the result of a branch that was cancelled.

    Attributes:
        name: What `job.spawn` has called it.
    """

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.name = name

    def __str__(self) -> str:
        remedy = "to wait only for its end, use job.wait_all([branch], return_exceptions=True)"
        return f"the branch {self.name!r} was cancelled, and has no result: {remedy}"


class MessageTimeout(SupervisorError, TimeoutError):
    """A job has waited for a message, and none came in time. If the handler does not catch this, the job is dead.

    Attributes:
        topic: What the job has asked for.
        received: The messages that `receive_until` had taken before.
    """

    def __init__(self, topic: str) -> None:
        super().__init__(topic)
        self.topic = topic
        self.received: list[Any] = []

    def __str__(self) -> str:
        remedy = "retry the job and send one, or catch MessageTimeout in the handler"
        return f"no message of the topic {self.topic!r} came in time: {remedy}"


class MessageRefused(SupervisorError):
    """A message was not sent, because its job could not receive it. The caller's transaction can go on.

    Attributes:
        reason: The job is done, dead, cancelled or unknown; or full: *most* messages wait for it already.
        job_id: The id of the job.
        most: How many messages may wait for one job.
    """

    def __init__(self, job_id: int, reason: str, most: int) -> None:
        super().__init__(job_id, reason, most)
        self.job_id = job_id
        self.reason = reason
        self.most = most

    def __str__(self) -> str:
        if self.reason == "full":
            remedy = "send more when it has caught up"
            return f"job {self.job_id} has {self.most} messages that it has not received, the most: {remedy}"
        remedy = "; retry it first" if self.reason in ("dead", "cancelled") else ""
        return f"job {self.job_id} is {self.reason}: only a queued or running job takes messages{remedy}"


class StepTimeout(SupervisorError, TimeoutError):
    """A try of a step has taken longer than its `timeout`. It may have had its effect all the same.

    Attributes:
        step: The name of the step.
        seconds: Its timeout.
    """

    def __init__(self, step: str, seconds: float) -> None:
        super().__init__(step)
        self.args = (step, seconds)  # two arguments of OSError would be its number and its text
        self.step = step
        self.seconds = seconds

    def __str__(self) -> str:
        return f"step {self.step!r} took longer than its timeout of {self.seconds:g} s"


class FailedJob(NamedTuple):
    """A gathered job that has failed.

    Attributes:
        id, kind: Those of the job.
        status: dead or cancelled; or gone, if its record or its result is missing.
        reason, error: Why it has ended, and its last error.
    """

    id: int
    kind: str
    status: str
    reason: str | None
    error: str | None

    def __str__(self) -> str:
        last = (self.error or "").strip().splitlines()
        why = f", {self.reason}" if self.reason else ""
        return f"job {self.id} ({self.kind}) is {self.status}{why}{f': {last[0]}' if last else ''}"


class JobsFailed(SupervisorError):
    """Some gathered jobs are dead or cancelled, or their results are gone. If this is not caught, the job is dead.

    Attributes:
        step: The name of the step that gathered them.
        failed: For each of them its id, kind, status, reason and last error.
        total: How many jobs were gathered.
    """

    _NAMED: ClassVar[int] = 5

    def __init__(self, step: str, failed: Sequence[FailedJob], total: int) -> None:
        super().__init__(step, tuple(failed), total)
        self.step = step
        self.failed: tuple[FailedJob, ...] = tuple(failed)
        self.total = total

    def __str__(self) -> str:
        named = "; ".join(map(str, self.failed[: self._NAMED]))
        more = f"; and {len(self.failed) - self._NAMED} more" if len(self.failed) > self._NAMED else ""
        remedy = "Retry them, and then this job"
        if any(one.status == "gone" for one in self.failed):
            word = self.step.replace("'", "'\\''")
            remedy = f"To run all of them again, with new keys, preview a retry with --dry-run --from '{word}'"
        return f"{len(self.failed)} of {self.total} jobs of step {self.step!r} failed: {named}{more}. {remedy}"


class JobUnknown(SupervisorError):
    """No job has this id: it never existed, its transaction was not committed, or it was deleted since.

    Attributes:
        job_id: The id that was asked for.
    """

    def __init__(self, job_id: int) -> None:
        super().__init__(job_id)
        self.job_id = job_id

    def __str__(self) -> str:
        return (
            f"there is no job {self.job_id}: its transaction was not committed, it is in another database, or it "
            "was deleted after SUPERVISOR_KEEP_HISTORY_DAYS (done), SUPERVISOR_KEEP_DEAD_DAYS or "
            "SUPERVISOR_KEEP_CANCELLED_DAYS"
        )


class StreamGone(JobUnknown):
    """The streams of a job are no longer kept.

    Attributes:
        hours: For how long streams are kept after a job is done.
    """

    def __init__(self, job_id: int, hours: int) -> None:
        super().__init__(job_id)
        self.args = (job_id, hours)
        self.hours = hours

    def __str__(self) -> str:
        return f"the streams of job {self.job_id} are gone: it was deleted, or has been done for {self.hours} hours"


class ResultGone(JobUnknown):
    """The job is done, but its result is no longer kept."""

    def __str__(self) -> str:
        return f"job {self.job_id} is done, but its result has expired: increase the handler's result_for"


class JobFailed(SupervisorError):
    """The job whose result was waited for is dead. It does not run again unless an operator retries it.

    The reasons are those that the log and `supervisor jobs show` give:

    * `attempts`: it has failed `max_attempts` times.
    * `crashes`: it has killed its worker `max_crashes` times.
    * `cancel`: it raised `Cancel`.
    * `no_retry`: it raised an error that has None in `retry_on`.
    * `payload`: its handler cannot take its payload.
    * `result`: it returned a value that cannot be stored.
    * `deadline`: it was not done within its `finish_within`.
    * `unknown_kind`: it waited too long for a worker with a handler for its kind.
    * `no_key`: it waited too long for a worker with its key of encryption.
    * `step`: a step cannot be run, stored or matched with an earlier run (`InvalidStep`).
    * `handled`: it acted on the error of a step and then raised, so a retry would end in the same way.
    * `committed`: its own transaction ended it, so a later step could not run. It cannot be retried.
    * `in_doubt`: a step may or may not have happened; `supervisor jobs answer` says which.
    * `signal`: it raised `SignalTimeout`.
    * `message`: it raised `MessageTimeout`.
    * `jobs`: it raised `JobsFailed`.

    Attributes:
        job_id: The job's id.
        reason: Why it is dead; see above.
        error: The text of its last error, many lines. None if there is none.
        attempts: How often its handler failed.
    """

    def __init__(self, job_id: int, reason: str | None, error: str | None, attempts: int | None) -> None:
        super().__init__(job_id, reason, error, attempts)
        self.job_id = job_id
        self.reason = reason
        self.error = error
        self.attempts = attempts

    def __str__(self) -> str:
        last = (self.error or "").strip().splitlines()
        return f"job {self.job_id} is dead ({self.reason}, attempts: {self.attempts}){f': {last[0]}' if last else ''}"


class JobCancelled(SupervisorError):
    """The job whose result was waited for was cancelled.

    Attributes:
        job_id: The job's id.
        reason: ``operator``; ``parent`` if a job that had to be done first is dead or cancelled, or if the job that
            gathered it has stopped waiting, as at its deadline; ``expired`` if it had not started in time; ``deleted``
            if an operator has deleted it.
        error: The text of its last error. None if there is none.
    """

    def __init__(self, job_id: int, reason: str | None, error: str | None) -> None:
        super().__init__(job_id, reason, error)
        self.job_id = job_id
        self.reason = reason
        self.error = error

    def __str__(self) -> str:
        return f"job {self.job_id} was cancelled ({self.reason})"


class CannotWait(SupervisorError, ValueError):
    """The caller cannot wait for a result in this way, because it would never arrive. Nothing was sent.

    Attributes:
        reason: Why, and what to do.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason

    def __str__(self) -> str:
        return f"cannot wait for a result: {self.reason}"


class IllegalMove(SupervisorError):
    """The event is not possible in the job's status.

    Attributes:
        status, event: The job's status, and what was to happen to it.
        allowed: The events that are possible in this status.
    """

    def __init__(self, status: str, event: str, allowed: Sequence[str] = ()) -> None:
        super().__init__(status, event, tuple(allowed))
        self.status = status
        self.event = event
        self.allowed: tuple[str, ...] = tuple(allowed)

    def __str__(self) -> str:
        known = f"possible are {', '.join(self.allowed)}" if self.allowed else "the job has ended"
        return f"event {self.event!r} is not possible in status {self.status!r}: {known}"


class LeaseLost(SupervisorError):
    """The run no longer holds its job: the lease expired, or the job was cancelled. Uncommitted work is rolled back.

    `job.transaction()` raises it at the end of its block. Do not catch it.

    Attributes:
        job_id: The id of the job.
    """

    def __init__(self, job_id: int) -> None:
        super().__init__(job_id)
        self.job_id = job_id

    def __str__(self) -> str:
        return f"this run no longer holds job {self.job_id}: its result is dropped, and the job may run elsewhere"


class NotExactlyOnce(SupervisorError):
    """A block of `job_atomic` or `job_session` was refused: its writes would not commit with the end of the job.

    The block has written nothing, and the attempt fails.

    Attributes:
        job_id: The job.
        reason: What stands in the way.
        remedy: What to change.
    """

    def __init__(self, job_id: int, reason: str, remedy: str) -> None:
        super().__init__(job_id, reason, remedy)
        self.job_id = job_id
        self.reason = reason
        self.remedy = remedy

    def __str__(self) -> str:
        return f"job {self.job_id}: {self.reason}. The block has written nothing. {self.remedy}"


class DatabaseUnavailable(SupervisorError):
    """The database did not answer.

    Attributes:
        reason: The error of the connection, without secrets.
        seconds: How long the connection was tried. 0 if it failed at once.
        unsure: Whether a statement had been sent. It may or may not have been committed.
    """

    def __init__(self, reason: str, seconds: float = 0.0, *, unsure: bool = False) -> None:
        super().__init__(reason, seconds)
        self.reason = reason
        self.seconds = seconds
        self.unsure = unsure

    def __str__(self) -> str:
        tried = f" for {self.seconds:.3g} s" if self.seconds else ""
        return f"database unavailable{tried}: {self.reason}"


class SessionClosed(SupervisorError):
    """This worker's session has expired or ended. The worker has lost all its leases and cannot claim jobs."""


class SchemaMissing(SupervisorError):
    """The schema is missing, or older than this release needs. The caller's transaction is aborted.

    Attributes:
        schema: Its name.
    """

    def __init__(self, schema: str) -> None:
        super().__init__(schema)
        self.schema = schema

    def __str__(self) -> str:
        return (
            f"schema {self.schema!r} is missing in this database, or older than this release: "
            "run `supervisor migrate`, or correct SUPERVISOR_SCHEMA"
        )


class SchemaTooNew(SupervisorError):
    """The schema was migrated by a newer release.

    Attributes:
        schema: The schema's name.
        found: The version of the schema.
        known: The newest version that this release knows.
    """

    def __init__(self, schema: str, found: int, known: int) -> None:
        super().__init__(schema, found, known)
        self.schema = schema
        self.found = found
        self.known = known

    def __str__(self) -> str:
        return (
            f"schema {self.schema!r} has version {self.found}, but this release knows only up to {self.known}: "
            "run the release that migrated it, or a newer one"
        )


class CitusUnsupported(SupervisorError):
    """The queue cannot work in this set-up of Citus. Nothing was changed. The text has the cause and the remedy."""


class NodeUnknown(SupervisorError, LookupError):
    """`node_of` cannot name one node for the rows of *table*.

    Attributes:
        table, reason: The table, and why it has no such node.
    """

    def __init__(self, table: str, reason: str) -> None:
        super().__init__(table, reason)
        self.table = table
        self.reason = reason

    def __str__(self) -> str:
        return f"cannot find the node for table {self.table!r}: {self.reason}"


class SettingsInvalid(SupervisorError):
    """At least one setting is invalid.

    Attributes:
        problems: All problems, one line each, without secrets.
    """

    def __init__(self, problems: Sequence[str]) -> None:
        super().__init__(list(problems))
        self.problems: list[str] = list(problems)

    def __str__(self) -> str:
        return "settings refused: " + "; ".join(self.problems)


class PlatformUnsupported(SupervisorError):
    """This does not run on Windows.

    Attributes:
        what, remedy: What was tried, and what to do instead.
    """

    def __init__(self, what: str, remedy: str) -> None:
        super().__init__(what, remedy)
        self.what = what
        self.remedy = remedy

    def __str__(self) -> str:
        return f"{self.what} does not run on Windows: {self.remedy}"


class HandlersFailed(SupervisorError):
    """A module of handlers could not be imported.

    Attributes:
        module: The module's name.
        traceback_text: The whole traceback, many lines. The text of the error has only its last line.
    """

    def __init__(self, module: str, traceback_text: str) -> None:
        super().__init__(module, traceback_text)
        self.module = module
        self.traceback_text = traceback_text

    def __str__(self) -> str:
        lines = self.traceback_text.strip().splitlines()
        cause = lines[-1].strip() if lines else "no traceback"
        return f"handlers module {self.module!r} cannot be imported: {cause}"


class ServiceNotReady(SupervisorError):
    """A supervisor that an application starts cannot run jobs, or could not in time. The text says why."""


class BrokerRefused(SupervisorError):
    """The address of a broker is invalid. Nothing was sent.

    Attributes:
        setting: The variable that contains the address.
        reason: Why it is invalid, and what to do, without any part of a password.
    """

    def __init__(self, setting: str, reason: str) -> None:
        super().__init__(setting, reason)
        self.setting = setting
        self.reason = reason

    def __str__(self) -> str:
        return f"{self.setting} refused: {self.reason}"
