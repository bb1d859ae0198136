"""The filter `step` selects workflows by where they are, and Python and SQL cut the names of steps alike."""

from itertools import product

from supervisor import cancel_jobs, list_jobs, retry_jobs
from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.control import paging
from supervisor.core.control.job_commands import CancelJobs
from supervisor.core.model.step_names import cut_name
from supervisor.workflows.queries.steps import StepNote, StoredStep
from tests.support.cli import cli  # noqa: F401
from tests.support.jobs import job
from tests.support.queue import Holder, store_steps_sync
from tests.support.waits import running, waits

CUTS = [
    ("signal", "approval:ann@example.com", "approval:*"),
    ("signal", "order-17:paid", "order-#"),
    ("message", "room7", "room#"),
    ("signal", "17", "#"),
    ("step", "charge", "charge"),
    ("step", "stage2", "stage2"),
    ("step", "s3_upload", "s3_upload"),
    ("step", "page 2", "page #"),
    *(("step", name, name) for name in ("1. load", "02_render", "2fa check", "k8s deploy", "i18n")),
    ("step", "2. mail 17 ann", "2. mail #"),
    ("step", "3fa85f64-5717", "#"),
    ("step", "1234 paid", "#"),
    ("transaction", "user42\nann", "user#"),
    ("jobs", "part:a\n7", "part:*"),
]


def waits_at(db, holder, *names, kind="signal", for_s=None):
    held = running(db, holder)
    waits(holder, held, [(name, kind, for_s) for name in names])
    holder.settle(held, "waiting")
    return held.id


def ends_after(db, holder, event, *steps, pause_s=None):
    """The id of a job whose run has ended by *event*, after *steps* with a name and a state."""
    held = running(db, holder)
    stored = [StoredStep(name, 1, place, "step", state, None, 1) for place, (name, state) in enumerate(steps, 1)]
    notes = [StepNote(held.id, held.token, step, "ValueError", 0.1, pause_s) for step in stored]
    store_steps_sync(holder.conn, db.schema, holder.session, notes)
    holder.settle(held, event, error="ValueError", reason="attempts", delay_s=pause_s)
    return held.id


def found(conn, step, **filters):
    return sorted(one.id for one in list_jobs(conn, step=step, **filters))


def test_python_and_sql_cut_names_alike(db):
    assert [cut_name(name, kind) for kind, name, _ in CUTS] == [cut for *_, cut in CUTS]
    names = [*map("".join, product("aZ7:_é٣\n", repeat=4)), *(name for _, name, _ in CUTS)]
    for kind in ("signal", "message", "step"):
        in_sql = db.rows("select n, supervisor.cut_name(n, %s) from unnest(%s::text[]) n", [kind, names])
        assert dict(in_sql) == {name: cut_name(name, kind) for name in names}


def test_a_name_is_text_except_for_its_last_character(db):
    holder = Holder(db)
    names = ["approval:1", "approval:12", "delivered:1", "order-7", "order-paid", "a%b", "a_b", "a\\b", "a*b", "axb"]
    ids = {name: waits_at(db, holder, name) for name in names}
    for wanted, matches in {
        "approval:*": names[:2],
        "approval:": [],
        "order-*": ["order-7", "order-paid"],
        "order-#": ["order-7"],
        "*": names,
        "%": [],
        **{name: [name] for name in names},
        **{f"a{char}*": [f"a{char}b"] for char in "%_\\*"},
    }.items():
        assert found(holder.conn, wanted) == [ids[name] for name in matches], wanted


def test_every_wait_counts_until_it_is_over(db):
    holder = Holder(db)
    both = waits_at(db, holder, "yes", "no")
    others = [waits_at(db, holder, "no", kind=kind, for_s=3600) for kind in ("message", "sleep")]
    retrying = ends_after(db, holder, "snoozed", ("yes", "done"), ("no", "begun"), pause_s=3600)
    over, cancelled = waits_at(db, holder, "no", for_s=3600), waits_at(db, holder, "no")
    db.execute("update supervisor.step set until = now() where job_id = %s", [over])
    cancel_jobs(holder.conn, cancelled)

    assert found(holder.conn, "no") == [both, *others, retrying]
    assert found(holder.conn, "yes") == [both]
    assert found(holder.conn, "no", status=["cancelled", "done"]) == []


def test_dead_workflows_match_their_last_failed_step_and_only_on_request(db):
    holder = Holder(db)
    waiting = waits_at(db, holder, "charge")
    dead, compensated = (ends_after(db, holder, "dead", ("caught", "failed"), ("charge", "failed")) for _ in range(2))
    other = ends_after(db, holder, "dead", ("charge", "done"), ("ship", "begun"))
    db.execute("select supervisor.leave_steps(%s, '{2}', 99)", [compensated])

    assert found(holder.conn, "charge") == [waiting]
    assert found(holder.conn, "charge", status="dead") == [dead, compensated]
    assert found(holder.conn, "caught", status="dead") == []
    retry_jobs(holder.conn, step="ship")
    assert [job(db, one)["status"] for one in (dead, other)] == ["dead", "queued"]


def test_a_list_names_the_wait_and_a_command_reaches_only_its_workflows(db, cli):  # noqa: F811
    holder = Holder(db)
    unapproved, shipped = waits_at(db, holder, "approval:1", "veto:1"), waits_at(db, holder, "delivered:2")

    listed = cli("jobs", "list", "--json").document["jobs"]
    assert [row["waiting_steps"] for row in listed] == [["delivered:2"], ["approval:1", "veto:1"]]
    assert "step: delivered:2" in cli("jobs", "list").out
    assert cli("jobs", "cancel", "--step", "approval:*", "--yes").code == 0
    assert [job(db, one)["status"] for one in (unapproved, shipped)] == ["cancelled", "queued"]


def test_a_workflow_that_moves_on_during_a_command_is_left_alone(db, monkeypatch):
    monkeypatch.setattr(paging, "BATCH", 1)
    holder = Holder(db)
    first, second = (waits_at(db, holder, f"approval:{order}") for order in (1, 2))

    def approve(*_):
        db.execute("update supervisor.step set name = 'delivered:2' where job_id = %s", [second])

    selection = CancelJobs.select({"step": "approval:*"})
    PsycopgAdapter(holder.conn).run(CancelJobs().carry_out(db.schema, selection, on_batch=approve))

    assert [job(db, one)["status"] for one in (first, second)] == ["cancelled", "queued"]
