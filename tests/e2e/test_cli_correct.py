"""`supervisor jobs correct`, with the role of an operator."""

from supervisor.core.runtime import exit_codes
from tests.support.cli import Cli

HANDLERS = "tests.support.progress_handlers"


def test_a_stalled_job_is_edited_and_succeeds(db, service, tmp_path):
    service(handlers=HANDLERS, processes=1)
    db.wait_for("select count(*) from supervisor.handler_parameters", 5, 30)
    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)
    added = cli("enqueue", "progress.async", '{"seconds": 0, "then": "stall"}', "--progress-timeout", "1s", "--json")
    job = str(added.document["id"])
    db.wait_for("select count(*) from supervisor.dead_letter where last_error ~ 'for 1 s'", 1, 30)
    cli("jobs", "correct", job, '{"second": 1}').refused(exit_codes.USAGE, "second")
    with_code = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo, SUPERVISOR_HANDLERS=HANDLERS)
    with_code("jobs", "correct", job, '{"then": "fly"}').refused(exit_codes.USAGE, "are not valid for")
    assert "not in use" in with_code("jobs", "correct", job, '{"seconds": "1"}', "--queue", "defualt", "--dry-run").err
    assert cli("jobs", "correct", job, "--priority", "3", "--dry-run", "--json").document["changed"]
    said = cli("jobs", "correct", job, "--remove", "then", "--retry", "--by", "ann")
    assert said.out == f"job {job} was updated, and is queued\n"
    db.wait_for("select count(*) from supervisor.history where priority = 0", 1, 30)
    assert "edited by an operator (ann, as " in cli("jobs", "story", job).out
