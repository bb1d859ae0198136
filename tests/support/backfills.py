"""Fires and skips the missed runs of a schedule."""

LOST = "2026-03-28T12:00:00Z"
TICKS = "select headers ->> 'tick' from supervisor.job order by id"


def skip(cli, *words, until=LOST, **env):
    document = cli("schedules", "skip", "--until", until, "--json", *words, **env).document
    return {one["name"]: one for one in document["schedules"]}


def ticks(db):
    return [tick for [tick] in db.rows(TICKS)]


def fire(db, name, *times):
    """Fire these ticks as a supervisor does."""
    db.execute("update supervisor.schedule set next_at = %s where name = %s", [times[0], name])
    [fired] = db.rows(
        "select f.job, f.held from supervisor.schedule s,"
        " supervisor.fire_ticks(s.name, s.revision, s.next_at, %s::timestamptz[], 0, null) f where s.name = %s",
        [list(times), name],
    )
    return fired
