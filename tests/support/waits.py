"""Jobs that wait for a signal, a time or other jobs, made with a worker's statements."""

from supervisor.core import adapters
from supervisor.workflows.queries.steps import Wait, await_steps
from tests.support.needs import look
from tests.support.queue import enqueue


def awaiting(db, holder, *names):
    """The id of a job that waits for all of these signals."""
    held = running(db, holder)
    waits = [Wait(f"w{place}", 1, place, "signal", signal=name) for place, name in enumerate(names, 1)]
    adapters.of(holder.conn).run(await_steps(db.schema, holder.session, held.id, held.token, waits))
    holder.settle(held, "waiting")
    return held.id


def running(db, holder, **options):
    enqueue(holder.conn, **options)
    look(db)
    [held] = holder.claim().jobs
    return held


def wait(holder, held, name="go", kind="signal", for_s=None, jobs=None):
    """Begin a wait or check it, as a worker does. Returns how it ends and its value."""
    [outcome] = waits(holder, held, [(name, kind, for_s)])
    if jobs is not None:
        holder.conn.execute("select supervisor.begin_gather(%s, %s, 1, %s, '{}')", [held.id, name, jobs])
    return outcome


def waits(holder, held, steps):
    asked = """
    select ends, value from supervisor.await_steps(
        %s, array[%s::bigint], array[%s::bigint], %s, %s, %s, %s, %s, '{}', %s, '{}', %s::float8[], '{}', '{}')
     where nth > 0
    """
    names, kinds, fors_s = map(list, zip(*steps, strict=True))
    signals = [name if kind == "signal" else None for name, kind, _ in steps]
    each = [[held.id] * len(steps), names, [1] * len(steps), [*range(1, len(steps) + 1)], kinds, signals, fors_s]
    return holder.conn.execute(asked, [holder.session, held.id, held.token, *each]).fetchall()


def waiting(db, holder, kind="signal", for_s=None, **options):
    held = running(db, holder, **options)
    wait(holder, held, kind=kind, for_s=for_s)
    holder.settle(held, "waiting")
    look(db)
    return held.id


def ends(db, job_id):
    return db.rows("select ends, value from supervisor.read_journals(%s)", [[job_id]])
