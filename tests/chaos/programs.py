"""Random durable handlers in the chaos run. Each must have the effects and the result that it has in memory.

A step may be called again only after a run whose session was closed: its worker died, or its lease passed.

Elsewhere: the programs and their judge (tests/workflows/programs).
"""

import math
import threading
from collections import defaultdict
from itertools import count

import psycopg

from tests.workflows.programs.figures import Figures
from tests.workflows.programs.generate import generate
from tests.workflows.programs.judge import judge
from tests.workflows.programs.served import Batch
from tests.workflows.programs.source import source

_AT_ONCE = 4
_LOOK_S = 0.25
_SEES_ANY_ERROR = ("finally", "return_exceptions", "wait_first", "background")

# The parent settles the jobs of a dead worker before it closes the session.
_CUT_OFF = """
select l.job_id, l.token from chaos_lease l join supervisor.session s on s.id = l.session
 where s.closed_at < (select coalesce(min(n.started_at), 'infinity') + interval '5 s' from chaos_lease n
                       where n.job_id = l.job_id and n.token > l.token)
"""


def _sources(seed):
    """A fault may break a transaction, and the oracle does not know of that. Such an error must only end an attempt."""
    for number in count():
        text = source(generate(seed, number))
        if "step_transaction" not in text or not any(word in text for word in _SEES_ANY_ERROR):
            yield number, text


class Programs(threading.Thread):
    """Keeps a few programs under way until `stop`."""

    def __init__(self, db, seed):
        super().__init__(daemon=True)
        self._db = db
        self._batch = Batch(db)
        self._sources = _sources(seed)
        self._committed = []
        self._stopping = threading.Event()

    def run(self):
        while not self._stopping.wait(_LOOK_S):
            try:
                with psycopg.connect(self._db.conninfo, autocommit=True, connect_timeout=2) as conn:
                    self._feed(conn)
            except psycopg.OperationalError, psycopg.errors.ReadOnlySqlTransaction, psycopg.errors.InternalError:
                continue  # a fault has hit the server

    def _feed(self, conn):
        while not self._stopping.wait(_LOOK_S):
            self._batch.send_signals(conn)
            self._batch.retry(conn)
            if len(self._batch.living(conn)) < _AT_ONCE:
                number, text = next(self._sources)
                self._batch.add(conn, number, text)
                self._committed.append(number)

    def stop(self):
        self._stopping.set()

    def finish(self, revive):
        """Let the programs end. Returns their figures, and the findings."""
        self.join(20)
        with self._db.connect() as conn:
            least = math.inf
            while (left := self._db.value("select count(*) from supervisor.job")) < least:
                least = left  # a program may wait behind other jobs for as long as their backlog shrinks
                if self._batch.finish(conn, revive):
                    break
        cut_off = defaultdict(set)
        for job, token in self._db.rows(_CUT_OFF):
            cut_off[job].add(token)
        jobs, figures = self._batch.observed(lambda job, _: cut_off[job]), Figures()
        self._batch.close()
        for number, job in jobs.items():
            figures.add(number, [judge(job)])
        wrong = [(number, verdict.text()) for number, verdict in figures.wrong.items()]
        return figures, wrong + [(number, "its job is gone") for number in self._committed if number not in jobs]
