"""Prepares and resumes the job of `supervisor try`, in a transaction that is invisible to supervisors.

Always true: these statements change only that job and the jobs that it has enqueued for a gather.

Elsewhere: claiming a job and storing its outcome (testing.py); the caller (service/inline/foreground.py).
"""

from typing import Final, NamedTuple

from supervisor.core.adapters.operation import Operation, Statement, sqlstate
from supervisor.core.db.sending import send
from supervisor.core.model.steps import PARENT_HEADER

# PostgreSQL 17 is the first to have transaction_timeout.
_DISABLE_TIMEOUTS: Final = """
select set_config(s.name, '0', true) from pg_settings s
 where s.name in ('statement_timeout', 'idle_in_transaction_session_timeout', 'transaction_timeout')
"""

_WAITS: Final = """
select s.name, s.signal, extract(epoch from s.until - clock_timestamp())::float8,
       case when s.state = 'begun' then s.last_error end, s.kind = 'message'
  from {schema}.step s
 where s.job_id = %s and (s.state = 'waiting' or s.state = 'begun' and s.until is not null)
 order by s.place
"""

# A gathered job without the header already existed under the same unique key.
_OWN_CHILD_JOBS: Final = """
select j.id
  from {schema}.step s
  join {schema}.job j on j.id = any (s.jobs)
 where s.job_id = %s and s.state || '' = 'waiting' and j.headers ->> %s::text = s.job_id::text
 order by j.id
"""

_DELIVER_SIGNAL: Final = """
update {schema}.step s
   set value = %s::text::json, ended_at = least(clock_timestamp(), s.until)
 where s.job_id = %s and s.signal = %s and s.state = 'waiting' and s.value is null
returning s.name
"""

_SKIP_TIME: Final = """
update {schema}.step s
   set until = greatest(clock_timestamp(), s.until - make_interval(secs => %s::float8))
 where s.job_id = %s and s.state in ('waiting', 'begun') and s.until > clock_timestamp()
"""

_LOCK_WAITS: Final = """
select w.pid, holder, coalesce(a.query, '')
  from (select distinct l.pid from pg_locks l where not l.granted) w
 cross join unnest(pg_blocking_pids(w.pid)) as holder
  left join pg_stat_activity a on a.pid = w.pid
 where %s::int in (w.pid, holder)
"""


class LockWait(NamedTuple):
    """The server process *waiter* waits in *statement* for a lock of the process *holder*."""

    waiter: int
    holder: int
    statement: str


class StepWait(NamedTuple):
    """A step in which a job is waiting.

    Attributes:
        signal: The signal that it waits for, if any.
        left_s: Seconds until it times out; None if it has no limit.
        error: The error of a failed step that is waiting for its retry.
        receives: Whether it waits for a message. The topic is its name.
    """

    name: str
    signal: str | None
    left_s: float | None
    error: str | None
    receives: bool


def disable_timeouts() -> Operation[None]:
    """Disable this transaction's timeouts, so that it survives a pause at a breakpoint."""
    yield Statement(_DISABLE_TIMEOUTS)


def set_kind(schema: str, job_id: int, kind: str) -> Operation[None]:
    """Give the new job its kind."""
    yield from send(schema, "update {schema}.job set kind = %s where id = %s", kind, job_id)


def waits(schema: str, job_id: int) -> Operation[list[StepWait]]:
    """The steps in which the job waits."""
    return [StepWait(*row) for row in (yield from send(schema, _WAITS, job_id))]


def own_child_jobs(schema: str, job_id: int) -> Operation[list[int]]:
    """The jobs that the job has enqueued and waits for."""
    return [row[0] for row in (yield from send(schema, _OWN_CHILD_JOBS, job_id, PARENT_HEADER))]


def deliver_signal(schema: str, job_id: int, name: str, value: str) -> Operation[bool]:
    """Deliver the signal to this job only. Return False if the job already has it."""
    return bool((yield from send(schema, _DELIVER_SIGNAL, value, job_id, name)))


def advance_time(schema: str, job_id: int, seconds: float) -> Operation[None]:
    """Let *seconds* pass for the steps of the job."""
    yield from send(schema, _SKIP_TIME, seconds, job_id)


def get_backend_pid() -> Operation[int]:
    """The server process of this transaction."""
    return int((yield Statement("select pg_backend_pid()"))[0][0])


def lock_waits(pid: int) -> Operation[list[LockWait]]:
    """The waits for locks in which the server process *pid* waits or is waited for."""
    return [LockWait(*row) for row in (yield Statement(_LOCK_WAITS, (pid,)))]


def set_savepoint() -> Operation[None]:
    """Mark this transaction for `roll_back_to_savepoint`."""
    yield Statement("savepoint supervisor_try")


def roll_back_to_savepoint() -> Operation[bool]:
    """Undo all since `set_savepoint`. False if that transaction has ended."""
    try:
        yield Statement("rollback to savepoint supervisor_try")
    except Exception as error:
        if sqlstate(error) not in ("25P01", "3B001"):
            raise
        return False
    return True
