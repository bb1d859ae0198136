"""A Flask application that imports the chunks of an upload in parallel steps."""

import os
import time

import psycopg
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import text

from supervisor import Job, SyncJob, on_error, workflow
from supervisor.flask import use_app
from supervisor.sqlalchemy import job_session

db = SQLAlchemy()


class Contact(db.Model):
    id = db.Column(db.Integer, primary_key=True)
    upload = db.Column(db.Integer)
    line = db.Column(db.Integer)
    pid = db.Column(db.Integer)


def create_app() -> Flask:
    app = Flask(__name__)
    app.config["SQLALCHEMY_DATABASE_URI"] = "postgresql+psycopg://"
    app.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"connect_args": conninfo_to_dict(os.environ["EFFECTS_DATABASE_URL"])}
    db.init_app(app)
    return app


use_app(create_app)


@on_error
def note_failure(job: Job, error: Exception) -> None:
    with psycopg.connect(os.environ["EFFECTS_DATABASE_URL"]) as conn:
        statement = "insert into effects (job_id, kind, attempt, pid, note) values (%s, '', 1, 0, %s)"
        conn.execute(statement, [job.id, repr(error)])


def count() -> int:
    return db.session.scalar(text("select count(*) from contact"))


def save(job: Job, upload: int, start: int) -> None:
    with job_session(job, db.session):
        db.session.add_all(Contact(upload=upload, line=line, pid=os.getpid()) for line in range(start, start + 5))
        db.session.flush()
        time.sleep(0.05)  # so that blocks overlap, and kills hit them


@workflow("flask.import")
def run_import(job: SyncJob, upload: int) -> None:
    def chunk(start: int) -> None:
        job.step("count", count, item=start)
        job.step("save", save, job, upload, start, item=start)

    job.wait_all([job.spawn("chunk", chunk, start, item=start, limit=4) for start in range(0, 40, 5)])
