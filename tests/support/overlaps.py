"""Counts the jobs that ran at the same time, also if their worker is killed."""

import contextlib
import os
import signal

from tests.support.database import Database

NOTIFIED = {"poll_every_s": 60.0}  # whatever happens at once can have come by notification only


def kill(db: Database, pid: int) -> None:
    """SIGKILL a worker; its runs are noted as ended just before."""
    db.execute("insert into effects (job_id, kind, attempt, pid, note) values (0, '', 0, %s, 'killed')", [pid])
    with contextlib.suppress(ProcessLookupError):  # it has left by itself meanwhile
        os.kill(pid, signal.SIGKILL)


def starts(db: Database) -> list[tuple[int, int]]:
    """(job, pid) of each start, in order."""
    return [(row[0], row[1]) for row in db.rows("select job_id, pid from effects where note = 'start' order by at")]


def most_at_once(db: Database, queue: str = "q") -> int:
    """The most jobs of a queue that surely ran at one time: from its start to its end or its worker's.

    A run that began between the note `killed` and the kill counts as having no length.
    """
    most = db.value(
        "with run as ("
        "  select s.at as began, coalesce("
        "      min(e.at) filter (where e.note = 'done'),"
        "      min(greatest(e.at, s.at)) filter (where e.note = 'killed'), 'infinity') as ended"
        "    from effects s"
        "    join supervisor.jobs j on j.id = s.job_id and j.queue = %s"
        "    left join effects e on e.pid = s.pid"
        "     and (e.note = 'killed' or (e.note = 'done' and e.job_id = s.job_id and e.at > s.at))"
        "   where s.note = 'start' group by s.job_id, s.pid, s.at)"
        " select max((select count(*) from run other where other.began <= run.began and other.ended > run.began))::int"
        "   from run",
        [queue],
    )
    return int(most)
