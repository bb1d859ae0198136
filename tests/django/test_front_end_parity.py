"""Python, the command line, MCP, the dashboard and Django's admin have the same filters and commands for jobs."""

import inspect
import json
import re
from typing import Any

import pytest
from cryptography.fernet import Fernet
from django.contrib.auth.models import User
from django.test import Client
from typer.main import get_command

import supervisor
from supervisor.core.control.job_commands import COMMANDS
from supervisor.core.control.paging import BATCH
from supervisor.core.control.selection import CONDITIONS, parse_filter_values
from supervisor.core.db.queries import job_commands
from supervisor.core.model.steps import WHEN_DEAD_JOB_HEADER
from supervisor.core.runtime import exit_codes
from supervisor.dashboard.pages.jobs import FILTERS
from supervisor.tools.cli.app import app, run
from supervisor.tools.cli.mcp_tools import READ_COMMANDS, WRITE_COMMANDS, build_tools
from supervisor.tools.cli.selection import option_of
from supervisor.workflows.queries.steps import Wait
from tests.django.admin_site import (
    browser,  # noqa: F401
    told,
)
from tests.features.failure_handlers.previews import press
from tests.support.cli import (
    Cli,
    cli,  # noqa: F401
)
from tests.support.dashboard import Dashboard
from tests.support.database import Database
from tests.support.gates import look
from tests.support.jobs import dead, enqueue
from tests.support.queue import Holder

pytestmark = pytest.mark.slow

ADDRESSES = {name: address for address, name in FILTERS.items()}


def cases(db: Database) -> list[tuple[str, str, int]]:
    """Each condition with a text for it, and the only job that matches."""
    [later], [step] = enqueue(db, "k", delay=3600), enqueue(db, "k", ordering_key="o")
    db.execute(
        "insert into supervisor.step (job_id, name, number, place, kind, state, jobs)"
        " values (%s, 'w', 1, 1, 'jobs', 'waiting', %s)",
        [step, [later]],
    )
    db.execute(
        "select supervisor.wait_for_need(id, null, 'mail', false, null) from supervisor.job j where id = %s", [step]
    )
    db.execute(
        "insert into supervisor.cause (job_id, parent, type) values (%s, %s, 'enqueue')",
        [max(step, later), min(step, later)],
    )
    found = [
        ("descendants_of", str(min(step, later)), max(step, later)),
        ("status", "scheduled", later),
        ("status", "waiting", step),
        ("key", "o", step),
        ("waits_for", "jobs", step),
        ("need", "mail", step),
        ("parent", str(step), later),
        ("step", "w*", step),
        ("queue", "mail", *enqueue(db, "k", queue="mail")),
        ("tags", "a,b", *enqueue(db, "k", tags=["a", "b", "c"])),
        ("kind", "rare", *enqueue(db, "rare")),
        ("key", "u", *enqueue(db, "k", unique_key="u")),
        ("key", " u", *enqueue(db, "k", unique_key=" u", unique_states=["queued"])),
        ("payload_contains", '{"user": 7}', *enqueue(db, "k", {"user": 7})),
        ("arguments", '{"order": 7}', *enqueue(db, "k", {"args": [], "kwargs": {"order": 7}})),
        ("payload_contains", 'A "b', *enqueue(db, "k", {"name": 'a "B"'})),
    ]
    [old], (failed, _) = enqueue(db, "k"), dead(db, "k")
    db.execute(
        "update supervisor.job set created_at = now() - interval '1 h' * case id when %s then 9 else 2 end", [old]
    )
    failure = db.value("select failure from supervisor.failed_job")
    headers = json.dumps({WHEN_DEAD_JOB_HEADER: {"id": later, "held": True}})
    db.execute("update supervisor.dead_letter set headers = %s", [headers])
    of_failed = {
        "compensation": "held",
        "failure": failure,
        "error_contains": "valueerror",
        "within": "1h",
        "status": "dead,running",
    }
    return [*found, ("older_than", "3h", old), *((name, text, failed) for name, text in of_failed.items())]


@pytest.mark.completeness
def test_all_five_front_ends_have_the_same_filters_and_commands(
    browser: Any,  # noqa: F811
    db: Database,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", db.conninfo)
    admin, conn = Client(), db.connect()
    admin.force_login(User.objects.create_superuser("ann"))
    of_mcp = {tool.command: tool for tool in build_tools(app, READ_COMMANDS + WRITE_COMMANDS)}
    of_cli = get_command(app).commands["jobs"].commands  # type: ignore[attr-defined]

    def printed(words: list[str]) -> list[int]:
        assert run(words, "supervisor") == 0
        return [int(one) for one in re.findall(r'"id": (\d+)', capsys.readouterr().out)]

    every = cases(db)
    assert {name for name, *_ in every} == CONDITIONS.keys(), "each condition needs a case"
    with Dashboard(db) as dashboard:
        for name, text, job in every:
            in_admin = admin.get("/admin/supervisor/job/", {name: text}).context["cl"].result_list
            found = {
                "python": [one.id for one in supervisor.list_jobs(conn, **parse_filter_values({name: text}))],
                "command line": printed(["jobs", "list", "--json", option_of(name), text]),
                "mcp": printed(of_mcp["jobs list"].command_line({name: [text] if CONDITIONS[name].many else text})),
                "dashboard": [
                    one["id"] for one in dashboard.get("/jobs.json", params={ADDRESSES[name]: text}).json()["jobs"]
                ],
                "admin": [one.pk for one in in_admin],
            }
            assert found == {door: [job] for door in found}, (name, text)

        for name, number in (("parent", every[3][2]), ("older_than", 10_800), ("older_than", 10_800.5)):
            assert len(printed(of_mcp["jobs list"].command_line({name: number}))) == 1
        assert dashboard.json("/jobs/all?order=delete&tag=none&tag=a")["matching"] == 0, "each of them counts"
        assert not admin.get("/admin/supervisor/job/?tags=none&tags=a").context["cl"].result_list

        page = dashboard.get("/jobs?compensation=held").text
        of_admin = admin.get("/admin/supervisor/job/").content.decode()
        assert "step: w<" in of_admin
        for name in CONDITIONS:
            assert f'name="{ADDRESSES[name]}"' in page
            assert f'name="{name}"' in of_admin
        orders = {kind.name.partition("-")[0] for kind in COMMANDS}
        assert set(re.findall(r'name="order" value="(\w+)"', page)) == orders
        assert set(re.findall(r"/jobs/all\?order=(\w+)", page)) == orders
        assert set(re.findall(r'<option value="(\w+)">\w.* selected jobs', of_admin)) == orders
        for kind in COMMANDS:
            word = kind.name.replace("-", "_")
            function = getattr(supervisor, word if "_" in word else f"{word}_jobs")
            assert CONDITIONS.keys() <= inspect.signature(function).parameters.keys()
            assert CONDITIONS.keys() <= {one.name for one in of_cli[kind.name].params}
            assert CONDITIONS.keys() <= of_mcp[f"jobs {kind.name}"].options.keys()
            asked = dashboard.get(f"/jobs/all?order={kind.name.partition('-')[0]}&key=none&older_than=1h&range=2h")
            assert "jobs match" in asked.text

        asked = dashboard.json("/jobs/all?order=reschedule&kind=rare")
        assert dashboard.order(asked["next"], **{"in": "2", "unit": "d"}).status_code == 303
    assert db.rows("select kind from supervisor.jobs where run_at > now() + interval '47 h'") == [("rare",)]
    refused = admin.get("/admin/supervisor/job/", {"older_than": "soon"})
    assert (list(refused.context["cl"].result_list), b"Older than is not a duration" in refused.content) == ([], True)


def test_each_front_end_deletes_only_after_confirmation(
    browser: Any,  # noqa: F811
    db: Database,
    cli: Cli,  # noqa: F811
) -> None:
    worker, [running] = Holder(db), enqueue(db, "k")
    worker.claim()
    ids = enqueue(db, "k", count=6)
    worker.ack(*worker.claim(6).jobs)

    def left() -> list[int]:
        return [row[0] for row in db.rows("select id from supervisor.jobs where id <> %s order by id", [running])]

    changer, deleter = browser("view_job", "change_job", "view_queue"), browser("view_job", "delete_job")
    page = f"/admin/supervisor/job/{ids[0]}/change/"
    assert changer.post(page, {"_delete": 1, "_sure": 99}).status_code == 403
    changer.post("/admin/supervisor/job/", {"action": "delete", "_selected_action": ids, "_sure": 99})
    assert b"Delete this job" in deleter.get(page).content
    assert b"cannot be undone" in deleter.post(page, {"_delete": 1}).content
    asked = deleter.post("/admin/supervisor/job/", {"action": "delete", "index": 0, "_selected_action": ids[1:2]})
    assert left() == ids
    assert told(deleter, f"job/{ids[0]}/change/", _delete=1, _sure=ids[0]) == ["Deleted: 1"]
    assert told(deleter, "job/", **dict(asked.context["fields"]), _sure=asked.context["upto"]) == ["Deleted: 1"]

    cli("jobs", "delete", "--kind", "k").refused(exit_codes.USAGE, "5 jobs", "--yes")
    assert cli("jobs", "delete", str(ids[2]), "--dry-run", "--json").document["deleted"] == 1
    assert left() == ids[2:]
    ran = cli("jobs", "delete", str(ids[2]), str(running))
    assert (ran.code, ran.out) == (exit_codes.FAILED, "1 deleted\n")
    assert f"skipped: job {running}: still running" in ran.err

    with Dashboard(db) as dashboard:
        asked = press(dashboard, dashboard.get(f"/jobs/{ids[3]}").text, "Delete…").text
        assert ("This cannot be undone" in asked, left()) == (True, ids[3:])
        [label] = re.findall(r'<button class="danger">(.*?)</button>', asked)
        after = press(dashboard, asked, label).headers["location"]
        assert "1 job deleted." in dashboard.get(after).text
        question = dashboard.json("/jobs/all?order=delete&kind=k")
        assert (question["matching"], left()) == (3, ids[4:])
        later = enqueue(db, "k")
        assert (
            "1 job skipped: still running" in dashboard.get(dashboard.order(question["next"]).headers["location"]).text
        )
    assert left() == later


def test_a_delete_with_an_unreliable_filter_is_refused(db: Database, cli: Cli) -> None:  # noqa: F811
    enqueue(db, "k", tags=["a"], count=3)
    Holder(db).claim(1)
    assert cli("jobs", "delete", "--tag", "a", "--dry-run").out == (
        "would delete 2 jobs (ids 2, 3), and leave 1 running jobs alone\n"
    )
    cli("jobs", "delete", "--kind", "x", "--kind", "k", "--yes").refused(exit_codes.USAGE, "--kind", "2 times")
    cli("jobs", "delete", "--tag", "a,b", "--yes").refused(exit_codes.USAGE, "--tag", "comma")
    assert "all 2 tags" in cli("jobs", "delete", "--tag", "a", "--tag", "b", "--yes").err
    cli("jobs", "cancel", "--kind", "x", "--kind", "k", "--dry-run").refused(exit_codes.USAGE, "--kind", "2 times")

    cli("enqueue", "k", '{"to": "ann"}', SUPERVISOR_PAYLOAD_KEYS=Fernet.generate_key().decode())
    for how in ("--dry-run", "--yes"):
        cli("jobs", "delete", "--payload-contains", "ann", how).refused(exit_codes.USAGE, "encrypted")
    with Dashboard(db) as dashboard:
        for query, cause in (("q=ann", "encrypted"), ("kind=x&kind=k", "accepts only one value")):
            refused = dashboard.get(f"/jobs/all?order=delete&{query}")
            assert (refused.status_code, cause in refused.text) == (400, True)
    assert db.statuses() == {"queued": 3, "running": 1}


def test_the_dashboard_gives_each_command_by_filter(db: Database) -> None:
    [parent], [other] = enqueue(db, "k", delay=3600), enqueue(db, "other")
    supervisor.enqueue_many(db.connect(), [supervisor.NewJob("k", {}, after=[parent])] * (BATCH + 5))
    enqueue(db, "few", count=2)
    with Dashboard(db) as dashboard:
        for query, said in (
            ("reschedule&kind=few&in=1&unit=h", "2 jobs rescheduled"),
            ("cancel&kind=few&status=scheduled", "2 jobs cancelled"),
            ("retry&kind=few&status=cancelled", "2 jobs requeued"),
            ("delete&kind=few", "2 jobs deleted"),
            ("delete&kind=k&status=queued", f"{BATCH + 6:,} jobs deleted"),
        ):
            done = dashboard.order(dashboard.json(f"/jobs/all?order={query}")["next"])
            assert said in dashboard.get(done.headers["location"]).text
    assert db.rows("select id from supervisor.jobs") == [(other,)]


@pytest.mark.parametrize("query", ["q=mail", "kind__exact=mail", "kind=mail", "q=ai&queue__exact=default"])
def test_actions_of_the_admin_reach_the_jobs_that_it_lists(
    query: str,
    browser: Any,  # noqa: F811
    db: Database,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("supervisor.django.admin_base.MOST_COUNTED", 3)
    monkeypatch.setattr("supervisor.django.admin.JobAdmin.list_per_page", 2)
    beyond, *shown = enqueue(db, "mail", count=4)
    [other], admin, page = enqueue(db, "other"), browser("view_job", "change_job", "delete_job"), f"job/?{query}"
    pages = [admin.get(f"/admin/supervisor/{page}&p={number}").context["cl"] for number in (1, 2)]
    assert [job.pk for one in pages for job in one.result_list] == shown[::-1]
    every = {"index": 0, "select_across": 1, "_selected_action": shown[:1]}
    for action, said in (("reschedule", "Rescheduled: 3"), ("cancel", "Cancelled: 3"), ("retry", "Retried: 3")):
        status = "&status=cancelled" if action == "retry" else ""
        assert said in told(admin, page + status, action=action, **every)
    asked = admin.post(f"/admin/supervisor/{page}", {"action": "delete", **every})
    assert "Deleted: 3" in told(admin, page, **dict(asked.context["fields"]), _sure=asked.context["upto"])
    assert db.rows("select id, status from supervisor.jobs order by id") == [(beyond, "queued"), (other, "queued")]


@pytest.mark.parametrize("door", ["filter", "ids", "admin"])
@pytest.mark.parametrize("order", ["cancel", "delete"])
def test_no_batch_starts_a_job_that_a_later_one_would_end(
    order: str,
    door: str,
    browser: Any,  # noqa: F811
    db: Database,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    worker, conn = Holder(db), db.connect()

    def add(kind: str = "k", **options: Any) -> int:
        return supervisor.enqueue(conn, kind, **options).id

    gatherer = add(ordering_key="g")
    look(conn)
    [run] = worker.claim().jobs
    members = [add(after=[add("other", in_=3600)], headers={"supervisor-parent-job": str(gatherer)}) for _ in range(3)]
    worker.wait(run, Wait("all", 1, 1, "jobs", None, None), members)
    heads = [add(ordering_key="o"), add(concurrency_key="c", concurrency_limit=1)]
    second = add(after=heads[:1], after_failed="run")
    waiting = [gatherer, *members, second, add(after=[second], after_failed="run"), add(ordering_key="g")]
    waiting += [add(ordering_key="o"), add(concurrency_key="c", concurrency_limit=1)]
    waiting.append(add(after=members[:1], after_failed="run"))
    every, started = sorted(heads + waiting), set[int]()
    look(conn)

    kind = next(one for one in COMMANDS if one.name == order)
    name = {"cancel": "cancel", "delete": "call"}[order]
    send = getattr(job_commands, name)

    def after_a_check_of_the_gates(*arguments: Any, **options: Any) -> Any:
        look(conn)
        due = db.rows("select id from supervisor.job where id = any (%s) and run_at <= now()", [waiting])
        started.update(one for (one,) in due)
        return send(*arguments, **options)

    monkeypatch.setattr(job_commands, name, after_a_check_of_the_gates)
    monkeypatch.setattr("supervisor.core.control.paging.BATCH", 1)
    if door == "admin":
        admin = browser("view_job", "change_job", "delete_job")
        said = told(admin, "job/", action=order, _selected_action=every, _sure=every[-1])
        assert said == [f"{kind.past_tense}: {len(every)}"]
    else:
        given: Any = {"kind": "k"} if door == "filter" else {"jobs": every}
        assert getattr(supervisor, f"{order}_jobs")(db.connect(), **given) == (len(every), 0)
    assert started == set()
    left = db.rows("select status from supervisor.jobs where kind = 'k'")
    assert left == ([("cancelled",)] * len(every) if order == "cancel" else [])


def test_a_release_counts_only_the_jobs_that_hold_a_key(db: Database) -> None:
    dead(db, "k")
    worker = Holder(db)
    for key, on_dead in (("a", "hold"), ("b", "next")):
        enqueue(db, "k", ordering_key=key, on_dead=on_dead, max_attempts=1)
    look(worker.conn)
    worker.settle(worker.claim(2).jobs, "failed", error="ValueError")
    assert db.statuses() == {"dead": 3}
    with Dashboard(db) as dashboard:
        asked = dashboard.json("/jobs/all?order=release&kind=k")
        assert asked["matching"] == 1
        assert "1 job released" in dashboard.get(dashboard.order(asked["next"]).headers["location"]).text
