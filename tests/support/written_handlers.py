"""Runs handlers whose source the test writes."""

import textwrap
from pathlib import Path

from tests.support import warm
from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.service import ROOT
from tests.support.watched_jobs import notes, until


def application(place: Path, code: str) -> dict[str, object]:
    """The options of a service whose handlers are *code*. In it, `HERE` is *place*."""
    head = "from pathlib import Path\nfrom supervisor import *\nHERE = Path(__file__).parent\n"
    (place / "shop.py").write_text(head + textwrap.dedent(code))
    return {
        "handlers": "tests.support.handlers,shop",
        "env": {"PYTHONPATH": f"{ROOT}:{place}", warm.STARTS_OTHERS: "1"},
    }


def run(db: Database, kind: str, **arguments: object) -> list[str]:
    [job_id] = enqueue(db, kind, arguments)
    until(db, job_id, "done")
    return notes(db, job_id)
