"""The examples in the guides on workflows and in docs/testing.md work as they are printed."""

import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from bench.tools.ports import free_port
from supervisor import AsyncJob, Cancel, Reject, Retry, cancel_jobs, get_job, result_of, retry_jobs, workflow
from supervisor.testing import drain
from tests.support import warm
from tests.support.database import Database
from tests.support.page_programs import blocks, environment
from tests.support.pages import examples
from tests.support.servers import Server
from tests.support.service import ROOT
from tests.support.waiting import wait_until
from tests.workflows.stage import Stage, stage  # noqa: F401

pytestmark = pytest.mark.slow

# ruff: noqa: F811 - the fixture


WAITING = "select count(*)::int from supervisor.step where state = 'waiting'"
TWO_WEEKS_LATER = """
import sys
from datetime import timedelta
import psycopg
from parcels import send
from supervisor.testing import drain

with psycopg.connect(sys.argv[1]) as conn:
    conn.execute("create table shipment (id serial, labels text[])")
    send.enqueue(conn, ["book", "lamp"])
    drain(conn)
    print(conn.execute("select labels from shipment").fetchall())
    print(drain(conn, ahead=timedelta(days=14))[-1].status, conn.execute("select labels from shipment").fetchall())
"""
SIGNED_LATE = """
import sys
from datetime import timedelta
import psycopg
from remind import sign
from supervisor import signal
from supervisor.testing import drain

with psycopg.connect(sys.argv[1]) as conn:
    sign.enqueue(conn, 7)
    drain(conn, ahead=timedelta(days=5))
    signal(conn, "signed:7")
    print(drain(conn)[-1].status)
"""


def words(line: str) -> list[str]:
    given = shlex.split(line, comments=True)
    assert given[0] == "supervisor"
    return [sys.executable, "-m", "supervisor", *given[1:]]


class Terminals:
    """What a reader does in *place*: a service, and commands beside it."""

    def __init__(self, db: Database, place: Path) -> None:
        self.place = place
        self.log = place / "service.log"
        self.env = environment(
            place, SUPERVISOR_DATABASE_URL=db.conninfo, SUPERVISOR_HEALTH_PORT="off", SUPERVISOR_PROCESSES="1",
            SUPERVISOR_RUN_DIR=str(place / "run"), PYTHONUNBUFFERED="1", COLUMNS="160",
        )  # fmt: skip
        self._started: list[subprocess.Popen[bytes]] = []

    def start(self, words: list[str]) -> subprocess.Popen[bytes]:
        with self.log.open("ab") as out:
            self._started.append(warm.Popen(words, cwd=self.place, env=self.env, stdout=out, stderr=out))
        return self._started[-1]

    def command(self, line: str) -> str:
        done = warm.run(words(line), cwd=self.place, env=self.env, text=True, timeout=60)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def close(self) -> None:
        for process in self._started:
            process.terminate()
            process.wait(30)


@pytest.fixture
def terminals(db: Database, tmp_path: Path) -> Iterator[Terminals]:
    found = Terminals(db, tmp_path)
    yield found
    found.close()


def test_from_the_first_step_to_a_signal(db: Database, terminals: Terminals) -> None:
    """The service is stopped while the job waits, and the order is charged once."""
    page = blocks("workflows.md", terminals.place)
    enqueue, show, signal, show_again = page["commands"].splitlines()
    running = terminals.start(words(page["service"]))
    assert terminals.command(enqueue) == "job 1 enqueued\n"
    wait_until(lambda: db.value(WAITING) == 1, 20, "the job waits")
    assert re.search(r"charge +done.*\n.* approval:7 +waits", terminals.command(show))
    running.terminate()
    assert running.wait(30) == 0
    terminals.start(words(page["service"]))
    terminals.command(signal)
    wait_until(lambda: db.statuses() == {"done": 1}, 20, "the job is done")
    assert re.search(r"charge +done.*\n.* approval:7 +done.*\n.* ship +done", terminals.command(show_again))
    printed = [line for line in terminals.log.read_text().splitlines() if line.startswith("order")]
    assert printed == ["order 7: charged", "order 7: shipped, paid by payment-7"]


def test_a_signal_with_a_wrong_value_is_repaired(db: Database, terminals: Terminals) -> None:
    page = blocks("workflows.md", terminals.place)
    repair = blocks("reference/workflows.md", terminals.place)["repair"]
    terminals.start(words(page["service"]))
    terminals.command(page["commands"].splitlines()[0])
    terminals.command("""supervisor signal approval:7 '"yes"'""")
    db.wait_for("select last_error like 'TypeError%%' from supervisor.jobs", True, 20)
    *replace, cancel, retry = repair.splitlines()
    for line in (*replace, cancel):
        terminals.command(line)
    wait_until(lambda: db.statuses() == {"cancelled": 1}, 20, "the job is cancelled")
    terminals.command(retry)
    wait_until(lambda: db.statuses() == {"done": 1}, 20, "the job is done")
    printed = [line for line in terminals.log.read_text().splitlines() if line.startswith("order")]
    assert printed == ["order 7: charged", "order 7: shipped, paid by payment-7"]


def declared(page: str, block: str, place: Path, **given: object) -> dict[str, Any]:
    """Run a block of *page* that uses the *given* names, and return the names that it then has."""
    file = place / f"{block}.py"
    file.write_text(blocks(page, place)[block])
    names = {"__name__": block, "workflow": workflow, "AsyncJob": AsyncJob, **given}
    exec(compile(file.read_text(), file, "exec"), names)
    return names


@pytest.mark.parametrize("block", ["wrong", "right"])
def test_a_customer_switches_to_invoices_while_the_workflow_waits(stage: Stage, tmp_path: Path, block: str) -> None:
    def pays_by_invoice(order_id: int) -> bool:
        return bool(stage.effects)

    names = declared(
        "workflows.md", block, tmp_path, pays_by_invoice=pays_by_invoice,
        charge=partial(stage.do, "charge"), send_invoice=partial(stage.do, "invoice"),
    )  # fmt: skip
    stage.id = names["bill"].enqueue(stage.conn, 7).id
    assert stage.go().signal("approval:7").effects == ["charge 7"]
    if block == "right":
        stage.done()
    else:
        [printed] = [one.code for one in examples("workflows.md", __file__) if one.language == "text"]
        assert stage.error("step").startswith(" ".join(printed.split()))


def test_documents_are_rendered_in_branches(stage: Stage, tmp_path: Path) -> None:
    names = declared("workflows.md", "parallel", tmp_path, render=stage.do)
    stage.id = names["documents"].enqueue(stage.conn, 7).id
    assert sorted(stage.go().done()) == ["invoice 7", "label 7"]


def test_a_failure_handler_deletes_the_download(stage: Stage, tmp_path: Path) -> None:
    def load_rows(path: str) -> None:
        raise Cancel("not a CSV file")

    names = declared(
        "reference/failures.md", "failure_handler", tmp_path, download=partial(stage.do, "download"),
        load_rows=load_rows, delete_file=partial(stage.do, "delete"),
    )  # fmt: skip
    names["run_import"].enqueue(stage.conn, "rows.csv")
    assert stage.go().effects == ["download rows.csv", "delete download rows.csv"]
    assert [ran.status for ran in stage.ran] == ["dead", "done"]


@pytest.mark.parametrize(("full", "other"), [("hotel", "flight"), ("flight", "hotel")])
def test_a_trip_reverses_the_leg_that_succeeded(stage, tmp_path, full, other):
    conn, booked, cancelled = stage.conn, [], []

    def book(leg, idempotency_key):
        if leg == full:
            raise Reject("full")
        booked.append(leg)
        return leg

    agency = SimpleNamespace(book=book, cancel=cancelled.append, find=lambda leg, idempotency_key: None)
    names = declared("sagas.md", "trip", tmp_path, agency=agency)
    trip = names["book_trip"].enqueue(conn).id
    drain(conn)
    assert booked == cancelled == [other]
    full = None
    retry_jobs(conn, trip)
    ran = drain(conn)
    assert (booked, cancelled, ran[-1].status) == ([other, "flight", "hotel"], [other], "done")


@pytest.mark.parametrize("fails_fast", [False, True])
def test_a_trip_with_a_bug_is_dead_and_reverses_a_booking_whose_reply_was_lost(stage, tmp_path, fails_fast):
    conn, bookings, cancelled = stage.conn, {}, []

    def book(leg, idempotency_key):
        bookings[idempotency_key] = leg
        raise Retry(after=600) if fails_fast and leg == "flight" else Cancel("a bug")

    agency = SimpleNamespace(
        book=book, cancel=cancelled.append, find=lambda _, idempotency_key: bookings[idempotency_key]
    )
    names = declared("sagas.md", "trip", tmp_path, agency=agency)
    book_all = declared("sagas.md", "fail_fast", tmp_path, **names)["book_all"]
    fast_trip = workflow("trip.fast", compensate={"legs": names["cancel_leg"]})(book_all)
    trip = (fast_trip if fails_fast else names["book_trip"]).enqueue(conn).id
    drain(conn)
    assert (get_job(conn, trip).status, sorted(cancelled)) == ("dead", ["flight", "hotel"])


def test_a_cancelled_tour_releases_its_outbound_flight_and_keeps_the_flight_home(stage, tmp_path):
    def hold(flight: str) -> str:
        return flight

    conn, released = stage.conn, []
    names = declared("sagas.md", "nested", tmp_path, airline=SimpleNamespace(hold=hold, release=released.append))
    tour = names["book_tour"].enqueue(conn).id
    drain(conn)
    cancel_jobs(conn, tour)
    assert (drain(conn)[-1].status, released) == ("done", ["LH400"])


def test_a_conversation(db: Database, terminals: Terminals) -> None:
    page = blocks("reference/workflows.md", terminals.place)
    enqueue, no, _, yes, show = page["commands"].splitlines()
    tried = terminals.command("""supervisor try draft.review '{"draft": 1}' --handlers review"""
                              """ --message 'verdict="no"' --message 'verdict="yes"'""")  # fmt: skip
    assert tried == "draft 1 is revised: no\ndraft 1 is published\n"
    db.execute("alter table supervisor.job alter id restart")
    terminals.start(words(page["service"]))
    for line in (enqueue, no, yes):
        terminals.command(line)
    wait_until(lambda: db.statuses() == {"done": 1}, 20, "the job is done")
    assert re.search(r"(?s)verdict +done.* revise +done.* verdict#2 +done", terminals.command(show))
    assert "draft 7 is revised: too long\n" in terminals.log.read_text()


def test_a_poem_is_read_while_it_is_written(terminals: Terminals) -> None:
    page, where = blocks("streams.md", terminals.place), {"cwd": terminals.place, "env": terminals.env}
    tried = warm.run(words("supervisor try poem.write --handlers poem"), text=True, timeout=60, **where)
    assert "stream main: Roses are red." in tried.stderr
    terminals.start(words(page["service"]))
    read = warm.run([sys.executable, "reader.py"], text=True, timeout=60, **where)
    assert read.stdout.splitlines() == ["Roses ", "Roses are ", *["Roses are red."] * 3], read.stderr


def test_an_order_that_is_cancelled_is_undone(db: Database, terminals: Terminals) -> None:
    page = blocks("sagas.md", terminals.place)
    enqueue, cancel = page["commands"].splitlines()
    terminals.start(words(page["service"]))
    terminals.command(enqueue)
    db.wait_for("select waits_for from supervisor.jobs", "signal", 20)
    terminals.command(cancel)
    wait_until(lambda: db.statuses() == {"cancelled": 1, "done": 1}, 20, "the `when_dead` job is done")
    printed = [line for line in terminals.log.read_text().splitlines() if line.startswith(("order ", "re"))]
    assert printed == ["refunded payment-7 of order 7", "released box-7"]


def test_a_reminder_beside_a_wait(db, tmp_path):
    blocks("reference/workflows.md", tmp_path)
    script = [sys.executable, "-c", SIGNED_LATE, db.conninfo]
    done = warm.run(script, cwd=tmp_path, env=environment(tmp_path), text=True, timeout=60)
    assert done.stdout.splitlines() == ["please sign contract 7"] * 2 + ["contract 7 is filed", "done"], done.stderr


def test_an_agent_with_a_fake_model(db: Database, terminals: Terminals) -> None:
    page = blocks("agents.md", terminals.place)
    parrot = terminals.place / "parrot.py"
    port = str(free_port())
    parrot.write_text((ROOT / "docs/examples/parrot.py").read_text().replace("8400", port))
    settings, service = page["agent_service"].replace("8400", port).splitlines()
    terminals.env |= dict(setting.split("=", 1) for setting in settings.removeprefix("export ").split())
    enqueue, show, signal, show_again = page["agent_commands"].splitlines()
    terminals.start([sys.executable, "parrot.py"])
    terminals.start(words(service))
    terminals.command(enqueue)
    wait_until(lambda: db.value(WAITING) == 1, 20, "the job waits")
    assert re.search(r"tool#2 +done .*Is May too late\?.*\n.* agent:1:1 +waits", terminals.command(show))
    terminals.command(signal)
    wait_until(lambda: db.statuses() == {"done": 1}, 20, "the job is done")
    assert re.search(r'result +"We meet in May\."', terminals.command(show_again))


def test_an_agent_of_pydantic_ai_and_its_approval(db: Database, terminals: Terminals) -> None:
    """The command that it prints for the person is the one that lets it go on."""
    blocks("agents.md", terminals.place)
    terminals.start(words("supervisor run --handlers shop"))
    terminals.command("""supervisor enqueue shop.answer '{"question": "May I send it back?"}'""")
    wait_until(lambda: db.value(WAITING) == 1, 20, "the job waits")
    [command] = re.findall(r"^supervisor signal .*$", terminals.log.read_text(), re.MULTILINE)
    terminals.command(command)
    wait_until(lambda: db.statuses() == {"done": 1}, 20, "the job is done")
    assert result_of(db.connect(), 1) == '{"in_stock":3,"refund":"paid back"}'


def test_jobs_a_transaction_and_a_sleep(db: Database, tmp_path: Path) -> None:
    blocks("workflows.md", tmp_path)
    done = warm.run(
        [sys.executable, "-c", TWO_WEEKS_LATER, db.conninfo],
        cwd=tmp_path, env=environment(tmp_path), text=True, timeout=60,
    )  # fmt: skip
    assert done.stdout == "[(['label for a book', 'label for a lamp'],)]\ndone []\n", done.stderr


@pytest.mark.parametrize("fault", [False, True])
def test_the_tests_of_a_durable_handler(server: Server, tmp_path: Path, fault: bool) -> None:
    blocks("workflows.md", tmp_path)
    page = blocks("testing.md", tmp_path)
    assert {"test_handler.py", "test_enqueue.py", "test_drain.py", "test_orders.py", "test_deaths.py"} <= page.keys()
    (tmp_path / "conftest.py").write_text('pytest_plugins = ["supervisor.testing.pytest"]\n')
    if fault:
        test = tmp_path / "test_deaths.py"
        test.write_text(test.read_text().replace(", find=find_charge", ""))
    done = warm.run(
        [sys.executable, "-c", "import pytest; pytest.main()", "-q", "-p", "no:cacheprovider"],
        cwd=tmp_path, env=environment(tmp_path, SUPERVISOR_TEST_DATABASE_URL=server.conninfo()),
        text=True, timeout=100,
    )  # fmt: skip
    if not fault:
        assert "6 passed" in done.stdout, done.stdout
        return
    assert "1 failed, 5 passed" in done.stdout, done.stdout
    [printed] = [block.code for block in examples("testing.md", __file__) if block.language == "text"]
    for line in printed.splitlines():
        assert line in done.stdout
