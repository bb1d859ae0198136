"""A module of handlers as many people write them: it makes a connection pool and a thread when it is imported.

Its jobs ask both for something and write down what they asked and what they were answered. A pool that two processes
share hands one the answer of the other; a thread that was left behind by a fork never answers.

It does so at import only where CHAOS_OPEN_AT_IMPORT is set (the fault `open_at_import`), else at the first job, so that
every service of the run knows the kind.
"""

import contextlib
import os
import queue
import threading

from psycopg_pool import ConnectionPool, PoolTimeout

from supervisor import Job, handler
from tests.chaos.handlers import begin, end, write

AT_IMPORT = "CHAOS_OPEN_AT_IMPORT"
_PATIENCE_S = 20.0


class Opened:
    """A pool and a thread that answers each number with itself."""

    def __init__(self) -> None:
        self._asked: queue.SimpleQueue[tuple[int, queue.SimpleQueue[int]]] = queue.SimpleQueue()
        threading.Thread(target=self._answer, name="chaos answers", daemon=True).start()
        self.pool = ConnectionPool(
            os.environ["EFFECTS_DATABASE_URL"],
            min_size=2,
            max_size=4,
            timeout=_PATIENCE_S,
            kwargs={"autocommit": True, "application_name": "chaos pool"},
            open=True,
            check=ConnectionPool.check_connection,
        )
        with contextlib.suppress(PoolTimeout):  # the database is away: the pool goes on trying
            self.pool.putconn(self.pool.getconn(3.0))  # `wait` would close the pool at its timeout

    def _answer(self) -> None:
        while True:
            number, reply = self._asked.get()
            reply.put(number)

    def ask_thread(self, number: int) -> int | None:
        reply: queue.SimpleQueue[int] = queue.SimpleQueue()
        self._asked.put((number, reply))
        try:
            return reply.get(timeout=_PATIENCE_S)
        except queue.Empty:
            return None

    def ask_database(self, number: int) -> int:
        with self.pool.connection() as conn:
            found = conn.execute("select %s::bigint from pg_sleep(0.002)", (number,)).fetchone()
        assert found is not None
        return int(found[0])


_opening = threading.Lock()
_opened: Opened | None = Opened() if os.environ.get(AT_IMPORT) else None


def _open() -> Opened:
    global _opened
    with _opening:
        _opened = _opened or Opened()
        return _opened


@handler("c.ask", max_attempts=50, timeout=30, kill_after=2)
def ask(job: Job) -> None:
    begin(job)
    opened = _open()
    for whom, answered in ("database", opened.ask_database(job.id)), ("thread", opened.ask_thread(job.id)):
        write(
            "insert into chaos_answer (job_id, token, whom, answered, at_import) values (%s, %s, %s, %s, %s)",
            (job.id, job.token, whom, answered, bool(os.environ.get(AT_IMPORT))),
        )
    end(job)
