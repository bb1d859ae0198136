"""Runs the outbox's commands, and parks events for them."""

import json
import os
import sys
from typing import Any

from supervisor import NewEvent, publish_many
from tests.support import logins, warm
from tests.support.database import Database
from tests.support.relay import REPO


def command(db: Database, *words: str) -> tuple[int, str, str]:
    env = {key: value for key, value in os.environ.items() if not key.startswith("SUPERVISOR_")}
    env.pop("COLUMNS", None)
    env["SUPERVISOR_DATABASE_URL"] = db.conninfo
    env = logins.as_documented(env, words)
    done = warm.run([sys.executable, "-m", "supervisor", *words], env=env, cwd=REPO, text=True, timeout=60)
    return done.returncode, done.stdout, done.stderr


def answer(db: Database, *words: str) -> dict[str, Any]:
    code, out, err = command(db, *words, "--json")
    assert code == 0, err
    found: dict[str, Any] = json.loads(out)
    return found


def park(db: Database, count: int) -> list[int]:
    """Park events as if a broker had refused them, without a relay."""
    made = publish_many(db.connect(), [NewEvent("a" if n % 2 else "b", {"n": n}, key="k") for n in range(count)])
    db.execute(
        "with gone as (delete from supervisor.outbox returning *) insert into supervisor.outbox_parked"
        " (id, created_at, attempts, part, topic, key, event_id, payload, headers, last_error)"
        " select id, created_at, 3, part, topic, key, event_id, payload, headers, 'no [bold]stream' from gone"
    )
    return [one.id for one in made]
