"""Runs one handler to its end in the transaction of a test, and records what its steps did."""

import json
from itertools import count

import pytest
from cryptography.fernet import Fernet

from supervisor import Backoff, handler, retry_jobs, signal
from supervisor.core.model.handler import _registry
from supervisor.core.runtime import encryption
from supervisor.testing import drain
from tests.db.shared import db, shared_dbs

__all__ = ["db", "key", "shared_dbs", "stage"]

DAY = 86_400
_kinds = count()


def turned(job, first, second):
    """*first* in the job's first run, *second* in later ones."""
    return first if job.token == 1 else second


class Stage:
    def __init__(self, conn):
        self.conn = conn
        self.effects = []
        self.ran = []
        self.id = 0

    def do(self, *words):
        """An effect. It returns its own words."""
        self.effects.append(" ".join(map(str, words)))
        return self.effects[-1]

    def failing(self, times, error=ValueError):
        """An effect that raises at its first *times* calls."""
        calls = count(1)

        async def do(*words):
            if next(calls) <= times:
                self.do(*words, "failed")
                raise error("not now")
            return self.do(*words)

        return do

    def start(self, function, payload=None, declare=handler, **options):
        """Add a job of *function*, and run it until it waits or has ended."""
        options = {"result_for": DAY, "backoff": Backoff(1, 1), "max_attempts": 4, **options}
        self.id = declare(f"stage.{next(_kinds)}", **options)(function).enqueue(self.conn, **payload or {}).id
        return self.go()

    def go(self, ahead=0):
        self.ran += drain(self.conn, ahead=ahead)
        return self

    def finish(self):
        """Let time pass until the job has ended, or waits without a limit."""
        while self.status == "queued" and (before := len(self.ran)) and len(self.go(300 * DAY).ran) > before:
            assert len(self.ran) < 200, "the job spins"
        return self

    def play(self, function, payload=None, **options):
        return self.start(function, payload, **options).finish()

    def signal(self, name, value=None):
        signal(self.conn, name, value)
        return self.go()

    def retry(self, **options):
        retry_jobs(self.conn, self.id, **options)
        return self.go().finish()

    def done(self):
        """The effects of the job, which must be done."""
        assert self.status == "done", self._column("last_error")
        return self.effects

    def _column(self, name):
        return self.conn.execute(f"select {name} from supervisor.jobs where id = %s", [self.id]).fetchone()[0]

    @property
    def status(self):
        return self._column("status")

    @property
    def events(self):
        return [one.event for one in self.ran]

    @property
    def result(self):
        assert self.status == "done", self._column("last_error")
        row = self.conn.execute("select value::text from supervisor.result where job_id = %s", [self.id]).fetchone()
        return json.loads(row[0])

    def error(self, reason):
        """The error of the job, which must be dead for *reason*."""
        assert (self.status, self._column("reason")) == ("dead", reason), self._column("last_error")
        return self._column("last_error")


@pytest.fixture
def key():
    encryption.use(Fernet.generate_key().decode())
    yield
    encryption.use(None)


@pytest.fixture
def stage(db):
    before = dict(_registry)
    with db.connect(autocommit=False) as conn:
        yield Stage(conn)
        conn.rollback()
    _registry.clear()
    _registry.update(before)
