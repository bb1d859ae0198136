"""For forms that pass headers and options on: the job that is running, and the ways to enqueue another one."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar, copy_context

import psycopg
from psycopg.types.json import Jsonb

from supervisor import Job, enqueue, middleware
from tests.forms.notes import note

_job = ContextVar("job")
job = _job.get


@middleware
def remember(job: Job):
    _job.set(job)
    yield


def received(job):
    """Note the options that are in effect for the receiver's *job*. The forms use timeouts of 1, 10 and 100 minutes."""
    minutes = job.deadline and next(limit for limit in (1, 10, 100) if job.deadline - time.monotonic() <= limit * 60)
    own_headers = {name: value for name, value in sorted(job.headers.items()) if name in ("tenant", "hop")}
    note(job.queue, "received", minutes, job.max_attempts, own_headers)


class Senders:
    """Enqueue the *receiver* or the *task* of a cell. Each method takes the options of the new job."""

    def __init__(self, receiver, task):
        self._receiver, self._task = receiver, task

    def all(self):
        return self.to_handler, self.to_name, self.to_sql, self.to_task

    def to_handler(self, **options):
        with _connect() as conn:
            self._receiver.at(**options).enqueue(conn)

    def to_name(self, **options):
        with _connect() as conn:
            enqueue(conn, self._receiver.kind, **options)

    def to_sql(self, headers, timeout):
        with _connect() as conn:
            statement = "select supervisor.enqueue(%s, headers => %s, timeout => make_interval(secs => %s))"
            conn.execute(statement, [self._receiver.kind, Jsonb(dict(headers)), timeout])

    def to_task(self, **options):
        with ThreadPoolExecutor(1) as pool:  # Django refuses queries on an event loop
            pool.submit(copy_context().run, self._task.using(**options).enqueue).result()


def _connect():
    return psycopg.connect(os.environ["FORMS_DATABASE_URL"])
