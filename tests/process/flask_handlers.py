"""Kinds that use Flask's `db.session` in a context that FLASK_CONTEXT opens for all: at import, or in a start hook."""

import os
import threading
from collections.abc import Iterator

from flask import Flask, g
from flask_sqlalchemy import SQLAlchemy
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import text

from supervisor import Job, handler, on_worker_start

app = Flask(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = "postgresql+psycopg://"
app.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"connect_args": conninfo_to_dict(os.environ["EFFECTS_DATABASE_URL"])}
db = SQLAlchemy(app)
turns = threading.Barrier(2, timeout=20)

if os.environ["FLASK_CONTEXT"] == "import":
    app.app_context().push()
    g.shop = "ours"
else:

    @on_worker_start
    def context() -> Iterator[None]:
        with app.app_context():
            g.shop = "ours"
            yield


@handler("flask.write", max_attempts=1)
def write(job: Job, keeps: bool) -> None:
    """Two jobs write. Then one rolls back, and then the other commits."""
    g.keeps = keeps
    row = {"job": job.id, "note": f"{g.shop}, {keeps}"}
    if keeps:
        db.session.execute(
            text("insert into effects (job_id, kind, attempt, pid, note) values (:job, '', 1, 0, :note)"), row
        )
    turns.wait()
    if not keeps:
        db.session.rollback()
    turns.wait()
    db.session.commit()
    assert g.keeps is keeps
