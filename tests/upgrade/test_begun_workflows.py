"""One of two releases begins random workflows, and the other finishes them. Each must do what it does in memory."""

import pytest

from supervisor import enqueue_many
from supervisor.core.db.schema.migrate import migrate
from tests.support.logins import OWNER
from tests.support.service import ROOT, Service
from tests.support.sizes import FULL
from tests.upgrade.releases import previous
from tests.workflows.programs.figures import Figures
from tests.workflows.programs.generate import generate
from tests.workflows.programs.handlers import VERSION
from tests.workflows.programs.judge import judge
from tests.workflows.programs.served import HANDLERS, Batch
from tests.workflows.programs.source import source
from tests.workflows.programs.vary import varied

PROGRAMS, SEED = 1000 if FULL else 40, 5
BEGUN = "select count(*) from supervisor.job j where exists (select from supervisor.step s where s.job_id = j.id)"


def supervisor_of(db, root, version):
    settings = {"processes": 1, "concurrency": 10, "retry_base_s": 0.02, "retry_cap_s": 0.2}
    return Service(db, handlers=HANDLERS, root=root, roles=OWNER, env={VERSION: version}, **settings)


def add_on_any_schema(conn, job):
    """The client's `send_or_start` needs this release's schema."""
    [added] = enqueue_many(conn, [job])
    if job.unique_key is not None:
        conn.execute("select supervisor.send(%s, 'start', '0')", [added.id])
    return added.id


@pytest.mark.timeout(3000 if FULL else 400)
@pytest.mark.parametrize("state", ["begun before the migration", "begun after the migration", "rolled back"])
def test_workflows_that_the_other_release_has_begun_end_as_they_do_in_memory(blank_db, request, state):
    db, old = blank_db, previous()
    first, second = (ROOT, old.root) if state == "rolled back" else (old.root, ROOT)
    assert old.command(db, "migrate").returncode == 0
    if state != "begun before the migration":
        migrate(db.conninfo)
    batch, conn = Batch(db), db.connect()
    request.addfinalizer(batch.close)
    unclaimed = "select count(*) from supervisor.job where claims = 0 and kind ~ '^program.(async|plain)'"

    for number in range(PROGRAMS):
        batch.add(conn, number, source(varied(generate(SEED, number), SEED, number)), add_on_any_schema)
    # The oldest jobs go first, so few get a second run. Nobody sends the signals and messages that they wait for.
    with supervisor_of(db, first, "1") as service:
        db.wait_for(unclaimed, 0, 1000 if FULL else 120)
        assert service.stop() == 0, service.tail()
    begun = db.value(BEGUN)

    migrate(db.conninfo)
    with supervisor_of(db, second, "2") as service:
        batch.finish(conn)
        assert service.stop() == 0, service.tail()

    figures = Figures()
    for number, job in batch.observed(killed=lambda *_: set()).items():
        figures.add(number, [judge(job)])
    faults = "\n".join(verdict.text() for verdict in (figures.wrong | figures.refused).values())
    assert (figures.programs, figures.good) == (PROGRAMS, True), f"{figures.text()}\n{faults}"
    assert begun >= PROGRAMS // 3, "too few workflows were half finished at the upgrade"
    print(f"{begun} were half finished\n{figures.text()}")
