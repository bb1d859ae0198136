"""What Python keeps for a thread or a process belongs to one job or one worker, and is not lost at a clean stop."""

import json
import multiprocessing
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from supervisor.core.runtime import exit_codes
from supervisor.service.worker.lifecycle.gevent_check import ADVICE
from supervisor.service.worker.starting.fork_hazards import application_locations
from tests.support import proc
from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.leaving_handlers import MODULES
from tests.support.service import ROOT, Service
from tests.support.watched_jobs import until
from tests.support.written_handlers import application, run

pytestmark = pytest.mark.slow

Start = Callable[..., Service]


@pytest.mark.parametrize("digits", [28, 6])
def test_each_job_begins_with_the_decimal_context_of_the_import(db: Database, service: Start, digits: int) -> None:
    service(handlers=MODULES, processes=1, concurrency=1, env={"DIGITS": str(digits)})
    for kind in ("l.divide", "l.divide_async"):
        assert run(db, kind, digits=2) == ["0.33"]
        assert run(db, "l.divide") == run(db, "l.divide_async") == ["0." + "3" * digits]


def test_a_job_that_changes_the_directory_is_named_and_moves_no_later_job(
    db: Database, service: Start, tmp_path: Path
) -> None:
    one = service(handlers=MODULES, processes=1)
    assert run(db, "l.directory", go_to=str(tmp_path)) == [str(tmp_path)]
    assert run(db, "l.directory") == [str(ROOT)]
    told = one.wait_event("job.changed_directory")
    assert (told["job_id"], told["kind"], told["directory"]) == (1, "l.directory", str(tmp_path))


def test_workers_draw_their_own_numbers_unless_a_seed_was_given(service: Start, tmp_path: Path) -> None:
    code = """
        import copy, json, os, random
        from numpy import random as numpy

        used = numpy.default_rng()
        used.random()
        FREE = [random, random.Random(), numpy, numpy.default_rng(), numpy.RandomState(), used]
        SEEDED = [
            random.Random(1), copy.deepcopy(random.Random(1)), numpy.default_rng(2**127 + 1), numpy.RandomState(1),
            numpy.Generator(numpy.PCG64(1).jumped()),
        ]

        @on_worker_start
        def draw() -> None:
            drawn = [[one.random() for one in FREE + used.spawn(1)], [one.random() for one in SEEDED]]
            (HERE / f"{os.getpid()}.json").write_text(json.dumps(drawn))
    """
    one = service(processes=2, **application(tmp_path, code))
    (free, seeded), (other_free, other_seeded) = (json.loads(path.read_text()) for path in tmp_path.glob("*.json"))
    assert [first == second for first, second in zip(free, other_free, strict=True)] == [False] * 7
    assert seeded == other_seeded
    assert one.events("handlers.not_shared") == []


def test_a_clean_stop_flushes_logging_and_calls_exit_functions(db: Database, service: Start, tmp_path: Path) -> None:
    """Each record is written once, and a worker that leaves removes no directory that the others use."""
    library = tmp_path / "site-packages"
    library.mkdir()
    (library / "shipper.py").write_text(
        "import atexit, logging\natexit.register(logging.getLogger('audit').error, 'library')"
    )
    code = """
        import atexit, logging.handlers, sys, tempfile

        sys.path.append(str(HERE / "site-packages"))
        import shipper

        audit = logging.getLogger("audit")
        audit.addHandler(logging.handlers.MemoryHandler(100, 100, logging.FileHandler(HERE / "audit")))
        audit.error("import")
        scratch = tempfile.TemporaryDirectory(dir=HERE, prefix="of-all")
        kept = []

        @handler("refund")
        def refund() -> None:
            audit.error("job")
            kept.append(tempfile.TemporaryDirectory(dir=HERE, prefix="of-job"))
            atexit.register(audit.error, "registered by the job")
    """
    one = service(processes=2, **application(tmp_path, code))
    run(db, "refund")
    assert one.stop() == exit_codes.OK
    written = sorted((tmp_path / "audit").read_text().splitlines())
    assert written == ["import", "job", "library", "library", "registered by the job"]
    assert [path.name[:6] for path in tmp_path.glob("of-*")] == ["of-all"]
    assert one.events("handlers.not_shared") == []


def test_an_exit_function_of_the_application_cleans_up_for_its_own_worker_only(service: Start, tmp_path: Path) -> None:
    code = """
        import atexit, os, shutil, tempfile

        scratch = tempfile.mkdtemp(dir=HERE)
        atexit.register(shutil.rmtree, scratch)

        @on_worker_start
        def use() -> None:
            Path(scratch, f"of-{os.getpid()}").touch()
    """
    one = service(processes=2, **application(tmp_path, code))
    leaves, stays = one.worker_pids()
    proc.kill(leaves, signal.SIGTERM)
    one.wait_event("worker.exited", pid=leaves, code=exit_codes.OK)
    assert [len(list(tmp_path.glob(f"*/of-{pid}"))) for pid in (leaves, stays)] == [0, 1]
    assert one.wait_event("handlers.not_shared")["open"] == [f"{tmp_path}/shop.py:8: function for atexit"]


def test_an_exit_function_that_hangs_is_interrupted_and_the_next_one_runs(service: Start, tmp_path: Path) -> None:
    code = """
        import atexit, time

        @on_worker_start
        def register() -> None:
            atexit.register((HERE / "next").touch)
            atexit.register(time.sleep, 300)
    """
    one = service(processes=1, drain_timeout_s=1.5, **application(tmp_path, code))
    assert one.stop() == exit_codes.OK
    assert (tmp_path / "next").exists()
    assert one.events("exit.interrupted")


def test_gevents_patch_of_threads_is_refused_by_name(db: Database, tmp_path: Path) -> None:
    code = "from gevent import monkey\nmonkey.patch_all()"
    with Service(db, processes=1, **application(tmp_path, code)) as one:
        assert one.wait_exit() == exit_codes.CONFIG
        assert "gevent has patched" in one.wait_event("handlers.failed")["reason"]


def test_the_other_patches_of_gevent_work(db: Database, service: Start, tmp_path: Path) -> None:
    code = """
        import gevent.monkey

        gevent.monkey.patch_all(thread=False)

        @handler("green")
        def green(job: Job) -> None:
            total = sum(one.get() for one in [gevent.spawn(abs, -n) for n in range(4)])
            with job.transaction() as conn:
                conn.execute("insert into effects values (%s, '', 0, 0, now(), %s)", [job.id, str(total)])
    """
    one = service(processes=1, **application(tmp_path, code))
    assert run(db, "green") == run(db, "green") == ["6"]
    assert one.stop() == exit_codes.OK


@pytest.mark.parametrize(
    "call",
    [ADVICE, "monkey.patch_all(thread=False)", "@on_worker_start\n        def green(): monkey.patch_all(thread=False)"],
    ids=["advised", "at import", "in a hook"],
)
def test_workflows_run_with_gevent_and_its_harmful_patches_are_named(
    db: Database, service: Start, tmp_path: Path, call: str
) -> None:
    code = f"""
        from gevent import monkey
        {call}
        import subprocess

        @handler("order")
        async def order(job: Job) -> None:
            for number in range(5):
                await job.step("positive", abs, number)

        @handler("convert")
        def convert() -> None:
            subprocess.run(["true"], check=True)
    """
    one = service(processes=1, **application(tmp_path, code))
    for job_id in [enqueue(db, "order")[0] for _ in range(10)]:
        until(db, job_id, "done")
    if call == ADVICE:
        run(db, "convert")
        assert one.events("gevent.patched") == one.events("patch.broken") == []
    else:
        assert ADVICE in one.wait_event("gevent.patched")["remedy"]
    assert one.stop() == exit_codes.OK


@pytest.mark.parametrize("chosen", [None, "spawn"])
def test_handlers_get_the_start_method_of_a_plain_program(
    db: Database, service: Start, tmp_path: Path, chosen: str | None
) -> None:
    code = f"""
        import multiprocessing
        from tests.support.handlers import record

        if {chosen!r}:
            multiprocessing.set_start_method({chosen!r})

        @handler("method")
        def method(job: Job) -> None:
            record(job, multiprocessing.get_start_method())
    """
    service(processes=1, **application(tmp_path, code))
    assert run(db, "method") == [chosen or multiprocessing.get_all_start_methods()[0]]


def test_a_fork_opens_its_own_connections(db: Database, service: Start, tmp_path: Path) -> None:
    code = f"""
        import multiprocessing, psycopg, sqlalchemy
        from django.conf import settings
        from django.db import connection, connections
        from tests.support.handlers import record

        given = psycopg.conninfo.conninfo_to_dict({db.conninfo!r})
        engine = sqlalchemy.create_engine("postgresql+psycopg://", connect_args=dict(given))
        database = dict(ENGINE="django.db.backends.postgresql", NAME=given.pop("dbname"), OPTIONS=given)
        pooled = database | dict(OPTIONS=given | dict(pool=dict(min_size=2, max_size=2, timeout=5)))
        settings.configure(DATABASES=dict(default=database, pooled=pooled))

        def sessions():
            connections["pooled"].ensure_connection()
            assert (connections["pooled"].pool is None) == multiprocessing.current_process().daemon
            with engine.connect() as conn, connection.cursor() as cursor:
                cursor.execute("select pg_backend_pid()")
                return [cursor.fetchone()[0], conn.exec_driver_sql("select pg_backend_pid()").scalar()]

        @handler("sessions")
        def compare(job: Job) -> None:
            before = sessions()
            with multiprocessing.get_context("fork").Pool(1) as pool:
                record(job, str((len(set(before + pool.apply(sessions))), sessions() == before)))
    """
    service(processes=1, **application(tmp_path, code))
    assert run(db, "sessions") == ["(4, True)"]


def test_exit_functions_of_a_c_extension_are_not_taken_for_the_applications():
    assert application_locations(["<frozen importlib._bootstrap>:241", "<internal>:11", "/srv/shop.py:8"]) == [
        "/srv/shop.py:8"
    ]
