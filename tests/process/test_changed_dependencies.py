"""A library renames something undocumented: jobs still run, or the supervisor refuses to start and says why."""

import re
import shutil
from importlib.util import find_spec
from pathlib import Path

import pytest

from supervisor.core.runtime import driver_support, exit_codes
from tests.support.jobs import enqueue
from tests.support.service import ROOT, Service
from tests.support.written_handlers import application

HANDLERS = """
    import os

    WRITE = "insert into effects values (0, '', 0, 0, now(), 'written')"

    @handler("plain", max_attempts=1)
    def plain(job: Job) -> None:
        if job.token == 1:  # then the jobs run alone, in extra workers
            os.kill(os.getpid(), 9)
        with job.transaction() as conn:
            conn.execute(WRITE)

    @handler("steps", max_attempts=1)
    async def steps(job: Job) -> None:
        async def write(conn):
            await conn.execute(WRITE)

        async with job.timeout(600):
            await job.step_transaction("write", write)
"""


def with_renamed(place, package, name):
    """The options of a service that imports a copy of *package* in which the pattern *name* has a suffix."""
    shutil.copytree(Path(find_spec(package).origin).parent, place / package)
    files = [file for file in (place / package).rglob("*.py") if re.search(rf"{name}\b", file.read_text())]
    assert files
    for file in files:
        file.write_text(re.sub(rf"({name})\b", r"\1_2", file.read_text()))
    (place / "sitecustomize.py").touch()  # so that the service is no fork of a process with the original
    application(place, HANDLERS)
    return {"handlers": "shop", "env": {"PYTHONPATH": f"{ROOT}:{place}"}, "processes": 1, "retry_base_s": 0.01}


def slow(*values):
    return pytest.param(*values, marks=pytest.mark.slow)


@pytest.mark.parametrize(
    ("package", "name", "broken"),
    [
        ("psycopg", "_notice_handlers", {"connection_twin"}),
        ("psycopg", r"\.lock", set()),
        slow("psycopg", "_num_transactions", {"connection_twin"}),
        slow("psycopg", "_execute_gen", {"statement_hook"}),
        slow("prometheus_client", r"\._buckets", set()),
    ],
)
def test_jobs_run_without_the_library_internals_that_have_changed(db, service, tmp_path, package, name, broken):
    for kind in ("plain", "plain", "steps"):
        enqueue(db, kind)
    one = service(**with_renamed(tmp_path, package, name))
    db.wait_for("select count(*) from supervisor.job", 0, 120)
    assert (db.statuses(), db.value("select count(*) from effects")) == ({"done": 3}, 3)
    assert one.stop() == exit_codes.OK
    assert {line["patch"] for line in one.events("patch.broken")} == broken


@pytest.mark.parametrize(
    "name", ["conninfo_attempts", r"(def |waiting\.)wait_async", slow(r"(def |self\.|conn\.)wait")]
)
def test_if_no_job_could_run_the_supervisor_names_the_versions_that_work(db, tmp_path, name):
    with Service(db, **with_renamed(tmp_path, "psycopg", name)) as one:
        assert one.wait_exit() == exit_codes.CONFIG, one.tail()
        assert f"Versions {driver_support.OLDEST} to {driver_support.NEWEST_TESTED} work" in one.tail()
        assert one.events("supervisor.ready") == []


def test_the_named_versions_are_the_tested_ones():
    assert f'"psycopg[binary,pool]>={driver_support.OLDEST}"' in (ROOT / "pyproject.toml").read_text()
    assert f"\npsycopg=={driver_support.NEWEST_TESTED}\n" in (ROOT / "constraints.txt").read_text()
