"""The fixture `cell`: a supervisor whose kind `subject` runs in one of the ways."""

import itertools
import json
import sys
import uuid
from functools import cached_property

import pytest

from tests.contract.table import COLUMNS, DIFFERENCES, WAYS, in_ci
from tests.process.apart import CONTAINER, DEADLINE_S
from tests.support import warm
from tests.support.jobs import enqueue_all
from tests.support.service import ROOT, Service
from tests.support.waiting import wait_until

HANDLERS = "tests.contract.handlers"
_QUARANTINE = """insert into supervisor.quarantine (kind, cause, period_s, expires_at)
    values ('subject', 'crash', 3600, now() + interval '1 hour')"""


def pytest_generate_tests(metafunc):
    """Run each test of a guarantee for every column. Other tests name their columns themselves."""
    if metafunc.module.__name__.endswith("test_guarantees"):
        selected = in_ci([name for name in vars(metafunc.module) if name.startswith("test_")])
        cells = [
            pytest.param(
                column,
                id=column[0] + "-memory_limit" * column[1],
                marks=() if (metafunc.function.__name__, column) in selected else pytest.mark.slow,
            )
            for column in COLUMNS
        ]
        metafunc.parametrize("column", cells)


class Cell:
    def __init__(self, db, service, folder, way, has_memory_limit):
        self.db, self.folder, self.way, self._service = db, folder, way, service
        self._numbers = itertools.count()
        self._ids = {}
        self.env = {
            "CONTRACT_WAY": way.name,
            "CONTRACT_FOLDER": str(folder),
            "CONTRACT_MEMORY_LIMIT": "yes" * has_memory_limit,
        }
        (folder / "notes").touch()
        db.execute("create table written (n int); grant insert on written to public")
        if has_memory_limit:
            (folder / "sitecustomize.py").write_text(CONTAINER)
            self.env["PYTHONPATH"] = f"{ROOT}:{folder}"
        if way.name == "celery":
            self.env["SUPERVISOR_CELERY"] = f"{HANDLERS}:app"
        if way.is_django:
            self.env["DJANGO_SETTINGS_MODULE"] = "tests.contract.django_settings"
        if way.name == "quarantined":
            db.execute(_QUARANTINE)

    def differs(self, difference):
        return self.way.name in DIFFERENCES[difference][0]

    def start(self, **settings):
        defaults = {"handlers": HANDLERS, "processes": 1, "concurrency": 4, "queues": "*", "env": self.env}
        service = self._service(**defaults | settings)
        service.wait_event("worker.ready", DEADLINE_S)
        if self.way.name == "quarantined":
            service.wait_event("kind.quarantined", DEADLINE_S)
        return service

    def python(self, *words):
        env = Service(self.db, handlers=HANDLERS, env=self.env, roles="operator worker").env
        done = warm.run([sys.executable, *words], cwd=ROOT, env=env, text=True, timeout=DEADLINE_S)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def jobs(self, count, action="return", kind="subject", **options):
        """Describe jobs for `enqueue`."""
        names = (f"job-{next(self._numbers)}" for _ in range(count))
        return [
            {"kind": kind, "queue": "default", "payload": {"name": name, "action": action}, **options} for name in names
        ]

    def calls(self, count, action="return", **options):
        """Describe the jobs for so many calls of the subject."""
        return self.jobs(count * self.way.batch, action, **options)

    def neighbours(self, count, action="return", **options):
        return self.jobs(count, action, "neighbour", **options)

    def enqueue(self, *groups):
        """Enqueue the *groups* in one statement, and return the ids of each."""
        jobs = [job for group in groups for job in group]
        ids = enqueue_all(self.db, [self._as_stored(job) for job in jobs])
        self._ids.update((job["payload"]["name"], job_id) for job, job_id in zip(jobs, ids, strict=True))
        return [[self._ids[job["payload"]["name"]] for job in group] for group in groups]

    def notes(self, subject):
        lines = [line.split() for line in (self.folder / "notes").read_text().split("\n")[:-1]]
        return [words for first, *words in lines if first == subject]

    def started_calls(self):
        """The jobs of each call so far."""
        return [[self._ids[name] for name in names] for names in self.notes("start")]

    def started(self, among):
        among = set(among)
        return [job_id for call in self.started_calls() for job_id in call if job_id in among]

    def wait_started(self, jobs, count=None):
        count = len(jobs) if count is None else count
        wait_until(lambda: len(self.started(jobs)) >= count, DEADLINE_S, f"{count} of {len(jobs)} jobs have started")

    def finish(self):
        (self.folder / "finish").touch()

    def charges(self, jobs):
        """The attempts and crashes that occur among *jobs*."""
        return set(self.db.rows("select attempts, crashes from supervisor.jobs where id = any(%s)", [jobs]))

    def _as_stored(self, job):
        if self.way.is_django and job["kind"] == "subject":
            call = {"args": [job["payload"]["name"]], "kwargs": {"action": job["payload"]["action"]}}
            return {**job, "kind": self.way.kind, "payload": call}
        if self.way.name != "celery" or job["kind"] != "subject":
            return job
        text = self._task.replace("the-id", str(uuid.uuid4()))
        for field, value in job["payload"].items():
            text = text.replace(f"the-{field}", value)
        return json.loads(text) | {option: value for option, value in job.items() if option != "payload"}

    @cached_property
    def _task(self):
        """A task as Celery sends it. Its copies can share a statement with other jobs."""
        send = "apply_async(kwargs={'name': 'the-name', 'action': 'the-action'}, task_id='the-id', countdown=3600)"
        self.python("-c", f"from {HANDLERS} import subject; subject.{send}")
        return self.db.value("""with sent as (delete from supervisor.job where kind = 'subject'
            returning payload, headers, max_attempts, max_crashes) select to_jsonb(sent)::text from sent""")


@pytest.fixture
def cell(db, service, tmp_path, column):
    name, has_memory_limit = column
    return Cell(db, service, tmp_path, WAYS[name], has_memory_limit)
