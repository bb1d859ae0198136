"""In a Django worker, a job that takes its idempotency keys in threads or tasks keeps them across an upgrade."""

import re

from supervisor.db.schema.migrate import migrate
from tests.support.jobs import enqueue
from tests.support.logins import OWNER
from tests.support.service import Service
from tests.upgrade import releases

HANDLERS = "tests.upgrade.thread_key_handlers"
FORMS = (
    "sync_to_async", "in any thread", "gathered", "in a task", "to_thread", "function", "method", "partial", "own pool",
    "Django's executor",
)  # fmt: skip


def test_a_retry_on_this_release_uses_the_keys_of_the_attempt_on_the_previous_one(blank_db):
    db, old = blank_db, releases.previous()
    assert old.command(db, "migrate").returncode == 0
    jobs = {}
    for form in FORMS:
        [jobs["handler", form]] = enqueue(db, "keys.handler", {"form": form}, max_attempts=2)
        [jobs["task", form]] = enqueue(db, f"{HANDLERS}.in_task", {"args": [form], "kwargs": {}}, max_attempts=2)
    settings = {"handlers": f"{HANDLERS},supervisor.django.handlers", "roles": OWNER, "processes": 1}
    settings |= {"retry_base_s": 600, "env": {"DJANGO_SETTINGS_MODULE": "tests.support.project.settings"}}

    def keys_of(attempt):
        db.wait_for(f"select count(*) from supervisor.jobs where last_error ~ 'attempt {attempt} used'", len(jobs), 60)
        errors = dict(db.rows("select id, last_error from supervisor.jobs"))
        return {name: re.search(rf"attempt {attempt} used (.+)", errors[job_id])[1] for name, job_id in jobs.items()}

    with Service(db, root=old.root, **settings):
        first = keys_of(1)
    migrate(db.conninfo)
    db.execute("update supervisor.job set run_at = now()")
    with Service(db, **settings):
        assert keys_of(2) == first
