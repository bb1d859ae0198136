"""`supervisor run --reload`: new code runs after each change, and a mistake in it stops nothing."""

from pathlib import Path

import pytest

from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.service import ROOT, Service
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

CODE = """
from supervisor import Job, handler
from tests.support.handlers import record, sleep

@handler("shop.note")
def note(job: Job) -> None:
    record(job, {note!r})
"""


def test_each_change_is_loaded_and_a_mistake_stops_nothing(db: Database, tmp_path: Path) -> None:
    module = tmp_path / "shop_jobs.py"

    def notes(text: str) -> None:
        """A job of this service leaves the note *text*."""
        [job] = enqueue(db, "shop.note")
        db.wait_for("select note from effects where job_id = %s", text, 20, [job])

    def happened(one: Service, event: str, times: int) -> None:
        wait_until(lambda: len(one.events(event)) == times, 30, f"{event}, {times} times")

    module.write_text("from supervisor import handler, nothing_like_this")
    places = {"PYTHONPATH": f"{ROOT}:{tmp_path}"}
    with Service(db, handlers="shop_jobs", processes=1, env=places, arguments=["--reload"]) as one:
        happened(one, "reload.waiting", 1)  # it waits at its start too

        module.write_text(CODE.format(note="one"))
        happened(one, "supervisor.ready", 1)
        notes("one")

        [long] = enqueue(db, "t.sleep", {"seconds": 20})
        db.wait_for("select count(*) from effects where job_id = %s", 1, 20, [long])
        module.write_text(CODE.format(note="the second"))
        happened(one, "supervisor.ready", 2)
        notes("the second")
        db.wait_for("select count(*) from effects where job_id = %s and attempt = 1", 2, 20, [long])

        module.write_text("def broken(:")
        happened(one, "reload.refused", 1)
        assert "SyntaxError" in one.events("reload.refused")[0]["traceback"]
        notes("the second")

        module.write_text(CODE.format(note="after the mistake"))
        happened(one, "supervisor.ready", 3)
        notes("after the mistake")

        assert one.stop() == 75, "the long job is interrupted again"
    db.wait_for("select status::text from supervisor.jobs where id = %s", "queued", 10, [long])
