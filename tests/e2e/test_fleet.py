"""Three databases as one fleet: the commands, the services and the dashboard, also while one is down or frozen."""

import json
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from psycopg.conninfo import make_conninfo

from supervisor.core.db.schema.migrate import migrate
from supervisor.core.runtime import exit_codes
from supervisor.core.runtime.id_ranges import id_range_of
from supervisor.errors import DatabaseUnavailable
from supervisor.settings import Settings
from supervisor.tools.cli.each_database import MultiDatabaseCommand
from tests.support import logins, warm
from tests.support.browser import started
from tests.support.cli import COMMAND, Cli
from tests.support.dashboard import Dashboard
from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.proxy import Proxy
from tests.support.servers import Server, Servers
from tests.support.service import ROOT, Service

pytestmark = pytest.mark.slow

Fleet = dict[str, Database]
NAMES = ("eu", "us", "asia")


def listed(fleet: Fleet, roles: str | None = None, **instead: str) -> str:
    """The text of SUPERVISOR_DATABASES, with the logins of *roles* or the owner's."""
    addresses = {
        name: logins.as_login(db, db.conninfo, roles, db.schema) if roles else db.conninfo for name, db in fleet.items()
    }
    return "\n".join(f"{name}={address}" for name, address in (addresses | instead).items())


def commands(place: Path, databases: str, **env: str) -> Cli:
    (place / "databases").write_text(databases)
    handlers = "tests.support.handlers"
    return Cli(place, SUPERVISOR_DATABASES_FILE=str(place / "databases"), SUPERVISOR_HANDLERS=handlers, **env)


@pytest.fixture
def unnamed(server: Server) -> Iterator[Fleet]:
    made = {name: Database.create(server) for name in NAMES}
    yield made
    for db in made.values():
        db.drop()


@pytest.fixture
def fleet(unnamed: Fleet) -> Fleet:
    for name, db in unnamed.items():
        migrate(db.conninfo, database_name=name)
    return unnamed


def test_one_list_serves_all_commands(blank_db: Database, db: Database, tmp_path: Path) -> None:
    cli = commands(tmp_path, listed({"eu": blank_db, "us": db}))
    assert cli("check", "--if-migrated", "--json").document["failed"] == []
    done = cli("migrate", "--json").document["databases"]
    assert [(name, one["named"], one["version_before"] == 0) for name, one in done.items()] == [
        ("eu", "eu", True),
        ("us", "us", False),
    ]
    for words in (("jobs", "list"), ("run",), ("enqueue", "t.effect"), ("migrate", "--sql"), ("queues", "list")):
        cli(*words).refused(exit_codes.CONFIG, "eu, us", "--database NAME")
    cli("--database", "asia", "status").refused(exit_codes.CONFIG, "no database 'asia'", "eu, us")
    Cli(tmp_path)("status", "--database", "eu").refused(exit_codes.CONFIG, "eu has no URL")
    cli("status", "--database", "").refused(exit_codes.USAGE, "empty")

    job_id = cli("enqueue", "t.effect", "--database", "us", "--json").document["id"]
    cli("--database", "eu", "enqueue", "no.handler")
    assert cli("jobs", "--database", "us", "show", str(job_id), "--json").document["kind"] == "t.effect"
    cli("jobs", "show", str(job_id), "--database", "eu").refused(exit_codes.FAILED, str(job_id))
    seen = cli("status", "--json").document
    assert [one["queues"][0]["due"] for one in seen["databases"].values()] == [1, 1]
    assert seen["sum"]["due"] == 2
    assert cli("status", "--database", "eu", "--json").document.keys() == seen["databases"]["eu"].keys()
    checked = cli("check")
    assert checked.code == exit_codes.PROBLEMS
    assert {part[:2]: "no.handler" in part for part in checked.out.split("== database ")[1:]} == {
        "eu": True,
        "us": False,
    }
    assert list(cli("doctor", "--json", "--fail-on", "never").document["databases"]) == ["eu", "us"]
    assert "'database eu, earlier" in cli("migrate", "--sql", "--database", "eu").out
    assert blank_db.name in cli("database", "--database-url", blank_db.conninfo).out


def test_two_names_for_one_database_are_refused_and_neither_is_given(unnamed: Fleet, tmp_path: Path) -> None:
    twice = make_conninfo(unnamed["eu"].conninfo, application_name="twice")
    ran = commands(tmp_path, listed(unnamed, us=twice))("migrate", "--json")
    assert (ran.code, json.loads(ran.out)["failed"]) == (exit_codes.CONFIG, ["eu", "us"])
    assert "eu and us point to the same database" in ran.err
    assert enqueue(unnamed["eu"], "t.effect") == [1]
    assert enqueue(unnamed["asia"], "t.effect")[0] in id_range_of("asia")


def test_a_url_that_leads_to_another_database_is_refused_everywhere(fleet: Fleet, tmp_path: Path) -> None:
    cli = commands(tmp_path, listed(fleet, eu=fleet["us"].conninfo, us=fleet["eu"].conninfo))
    why = "the database at the URL of eu is named us"
    for words in (("enqueue", "t.effect"), ("migrate",), ("check",)):
        cli(*words, "--database", "eu").refused(exit_codes.CONFIG, why)
    for words in (("run", "--health-port", "off"), ("try", "t.effect")):
        ran = cli(*words, "--database", "eu")
        assert (ran.code, why in ran.err) == (exit_codes.CONFIG, True)
    assert json.loads(cli("status", "--json").out)["failed"] == ["eu", "us"]
    assert why in cli("doctor", "--database", "eu", "--role", "reader").out
    with Dashboard(None, env=cli.env) as page:
        page.wait_json("/", lambda data: [one["state"] for one in data["databases"]] == ["refused", "refused", "up"])
        assert why in page.get("/db/eu/jobs").text


def test_the_doctor_finds_a_name_that_migrate_has_not_given(db: Database, tmp_path: Path) -> None:
    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo, SUPERVISOR_DATABASE_NAME="eu")
    assert "`supervisor migrate --database eu`" in cli("doctor", "--role", "reader").out
    assert "named     eu" in cli("migrate").out
    assert "migrate --database" not in cli("doctor", "--role", "reader").out


def test_ids_from_before_the_name_are_reported_and_lead_to_no_other_database(unnamed: Fleet, tmp_path: Path) -> None:
    old = {"default": unnamed["us"], "eu": unnamed["eu"], "asia": unnamed["asia"]}
    assert [enqueue(old[name], "t.effect", count=n) for name, n in (("default", 3), ("eu", 2))] == [[1, 2, 3], [1, 2]]
    cli = commands(tmp_path, listed(old))
    told = {part.split()[0]: "ids up to 2 " in part for part in cli("migrate").out.split("== database ")[1:]}
    assert told == {"default": False, "eu": True, "asia": False}
    with Dashboard(None, env=cli.env) as page:
        assert page.get("/jobs/3").headers["location"] == "/db/default/jobs/3"
        unclear = page.get("/jobs/2")
        assert (unclear.status_code, "default or eu" in unclear.text) == (404, True)

    def doctor() -> str:
        return cli("doctor", "--database", "eu", "--role", "reader", "--json").out

    assert "ids up to 2 " in doctor()
    old["eu"].execute("delete from supervisor.job")
    enqueue(old["eu"], "t.effect")
    assert "ids up to" not in doctor()


def test_a_rollout_passes_a_database_that_is_down_and_migrates_it_later(
    blank_db: Database, db: Database, tmp_path: Path
) -> None:
    nowhere = make_conninfo(blank_db.conninfo, host=str(tmp_path))
    cli = commands(tmp_path, listed({"eu": blank_db, "us": db}, eu=nowhere))
    for words in (("check", "--if-migrated"), ("migrate",)):
        ran = cli(*words, "--skip-down", "--json")
        assert (ran.document["failed"], "database eu: it is down" in ran.err) == (["eu"], True)
    assert enqueue(db, "t.effect")[0] in id_range_of("us")
    late = ("migrate", "--keep-newer", "--database", "eu")
    cli(*late).refused(exit_codes.UNAVAILABLE, "SUPERVISOR_DATABASES_FILE")
    assert (
        commands(tmp_path, listed({"eu": blank_db}, eu=nowhere))("migrate", "--skip-down").code
        == exit_codes.UNAVAILABLE
    )

    cli = commands(tmp_path, listed({"eu": blank_db, "us": db}, eu=nowhere))
    pod = Service(db, arguments=["--database", "eu"], processes=1, databases_file=tmp_path / "databases")
    del pod.env["SUPERVISOR_DATABASE_URL"]
    with pod:
        pod.wait_event("database.unreachable")
        (tmp_path / "back").write_text(listed({"eu": blank_db, "us": db}))
        (tmp_path / "back").replace(tmp_path / "databases")
        assert pod.wait_exit(30) == exit_codes.CONFIG  # the database is back, but not migrated
        assert "supervisor migrate" in pod.tail()
    assert cli(*late, "--json").document["named"] == "eu"

    blank_db.execute("insert into supervisor.migration (version, name) values (9999, 'of a later release')")
    for words in (("migrate", "--skip-down"), late):
        ran = cli(*words)
        assert (ran.code, "newer than this release" in ran.out) == (exit_codes.OK, True)


def test_a_server_that_refuses_the_login_is_not_down_but_one_without_a_free_connection_is(
    blank_db: Database, db: Database, server: Server, tmp_path: Path
) -> None:
    mistakes = {"password": "wrong", "dbname": "missing", "user": "nobody", "sslmode": "requir"}
    wrong = {name: make_conninfo(db.conninfo, **{name: value}) for name, value in mistakes.items()}
    server.execute(f'alter database "{blank_db.name}" connection limit 0')
    cli = commands(tmp_path, listed({"us": db, "full": blank_db}, **wrong))
    ran = cli("status")
    states = {row[0]: row[1] for line in ran.out.splitlines() if len(row := line.split()) > 1}
    expected = {"us": "up", "full": "down", **dict.fromkeys(wrong, "refused")}
    assert expected.items() <= states.items()
    assert [name for name in expected if f"database {name}: it is down" in ran.err] == ["full"]
    with Dashboard(None, env=cli.env) as page:
        page.wait_json("/", lambda data: [one["state"] for one in data["databases"]] == list(expected.values()))

    ran = commands(tmp_path, listed({"us": db}, eu=wrong["password"]))("migrate", "--skip-down")
    assert (ran.code, "its connection string in SUPERVISOR_DATABASES_FILE" in ran.err) == (exit_codes.UNAVAILABLE, True)
    assert commands(tmp_path, listed({"us": db, "full": blank_db}))("migrate", "--skip-down").code == 0


def test_a_database_that_a_pooler_keeps_waiting_is_skipped_with_a_word_on_its_log(db: Database, tmp_path: Path) -> None:
    """PgBouncer keeps its clients waiting while the server refuses its password."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        waits = make_conninfo(db.conninfo, host="127.0.0.1", port=silent.getsockname()[1])
        cli = commands(tmp_path, listed({"us": db}, eu=waits), SUPERVISOR_CONNECT_TIMEOUT_S="2")
        ran = cli("migrate", "--skip-down")
    assert (ran.code, "check the pooler's log" in ran.err) == (0, True)


def test_a_database_that_has_answered_is_not_called_down(db: Database) -> None:
    def blocked(_: Settings) -> dict[str, str]:
        raise DatabaseUnavailable("migration undone: other transactions held locks")

    each = MultiDatabaseCommand(Settings.load(databases=listed({"eu": db})), blocked)
    each.run(None)
    assert each.document(dict)["databases"] == {"eu": {"error": "migration undone: other transactions held locks"}}


def test_a_frozen_database_holds_up_no_other(fleet: Fleet, tmp_path: Path) -> None:
    with Proxy(fleet["eu"].conninfo) as proxy:
        cli = commands(tmp_path, listed(fleet, eu=proxy.conninfo))
        with Dashboard(None, env=cli.env) as page:
            page.wait_json("/", lambda data: data["missing"] == [])
            proxy.freeze()  # the dashboard has connections, the commands have none yet
            seen = page.wait_json("/", lambda data: data["databases"][0]["state"] == "down")
            assert seen["missing"] == ["eu"]
            assert page.json("/db/us/queues.json")
        patient = {**cli.env, "SUPERVISOR_CONNECT_TIMEOUT_S": "3600"}
        for word in ("status", "migrate"):
            with warm.Popen([*COMMAND, word], cwd=ROOT, env=patient, stdout=-1, text=True) as running:
                try:
                    assert running.stdout is not None
                    heads = (line.split()[-1] for line in running.stdout if line.startswith("== database"))
                    assert {next(heads), next(heads)} == {"us", "asia"}
                    assert running.poll() is None
                finally:
                    running.kill()
        hasty = {"SUPERVISOR_CONNECT_TIMEOUT_S": "2", "SUPERVISOR_STATEMENT_TIMEOUT_S": "2"}
        for word, code in (("check", exit_codes.UNAVAILABLE), ("doctor", exit_codes.PROBLEMS)):
            ran = cli(word, "--json", **hasty)
            assert (ran.code, json.loads(ran.out)["failed"]) == (code, ["eu"])


def test_with_one_of_three_stopped_the_others_go_on_and_the_dashboard_names_it(
    fleet: Fleet, server: Server, tmp_path: Path
) -> None:
    with ExitStack() as stack:
        apart = Servers()
        stack.callback(apart.close)
        third = apart.get(server.version)
        fleet = {**fleet, "asia": Database.create(third)}
        migrate(fleet["asia"].conninfo, database_name="asia")
        services = {}
        for name, db in fleet.items():
            one = Service(db, arguments=["--database", name], processes=1, health_port="auto", run_dir=tmp_path / name)
            one.env["SUPERVISOR_DATABASES"] = listed(fleet, **{name: one.env.pop("SUPERVISOR_DATABASE_URL")})
            services[name] = stack.enter_context(one)
        cli = commands(tmp_path, listed(fleet, "reader"))
        page = stack.enter_context(Dashboard(None, "--read-only", env=cli.env))
        page.wait_json("/", lambda data: [one.get("workers") for one in data["databases"]] == [1, 1, 1])

        third.stop("immediate")

        for name in ("eu", "us"):
            ids = enqueue(fleet[name], "t.effect", count=100)
            fleet[name].wait_for("select count(*) from supervisor.history", 100)
            assert fleet[name].effects() == dict.fromkeys(ids, 1)
            assert services[name].get("/readyz")[0] == 200
            series = [line for line in services[name].get("/metrics")[1].splitlines() if not line.startswith("#")]
            assert {f'database="{name}"' in line for line in series} == {True}
            assert {(event["database"], event["level"]) for event in services[name].log} == {(name, "info")}
            enqueue(fleet[name], "t.effect", count=2, delay=3600)
        seen = page.wait_json("/", lambda data: data["missing"] == ["asia"] and data["totals"]["scheduled"] == 4)
        assert [one["state"] for one in seen["databases"]] == ["up", "up", "down"]
        assert "Database asia is down" in page.get("/").text
        assert page.get("/db/asia/jobs").status_code == 503
        ran = cli("status")
        assert (ran.code, "database asia: it is down" in ran.err) == (exit_codes.UNAVAILABLE, True)
        assert "2 of 3" in ran.out

        third.start()
        page.wait_json("/", lambda data: data["missing"] == [])

        local = Cli(tmp_path / "eu")
        assert local("drain", "--database", "eu", "--json").document["pid"] == services["eu"].parent_pid
        local("drain", "--database", "us").refused(exit_codes.FAILED, "no supervisor of database us")


def test_a_database_that_freezes_in_the_middle_of_a_command_is_given_up(fleet: Fleet) -> None:
    thawed = threading.Event()
    each = MultiDatabaseCommand(
        Settings.load(databases=listed({"eu": fleet["eu"]})), lambda _: thawed.wait(), limit_s=0.2
    )
    try:
        each.run(None)
    finally:
        thawed.set()
    assert each.document(dict)["failed"] == ["eu"]
    assert "no answer within 0.2 s" in str(each.failures["eu"])


def test_one_login_opens_each_database_and_a_command_reaches_only_the_chosen_one(fleet: Fleet, tmp_path: Path) -> None:
    ids = {name: enqueue(db, "t.effect")[0] for name, db in fleet.items()}
    token, env = "t" * 20, commands(tmp_path, listed(fleet, "operator")).env
    with Dashboard(None, env=env, dashboard_token=token, dashboard_root_path="/ops") as page, started() as browser:
        assert page.get("/db/eu/jobs.json").status_code == 401
        page.client.headers["authorization"] = f"Bearer {token}"
        assert page.get(f"/db/eu/jobs/{ids['us']}").status_code == 404
        assert page.get(f"/jobs/{ids['us']}.json").headers["location"] == f"/ops/db/us/jobs/{ids['us']}.json"
        assert page.get("/jobs/7").status_code == 404

        browser.open(f"{page.address}/db/eu/jobs")
        browser.one("input[name=token]").send_keys(token + "\n")
        browser.wait_text("database eu", "#switch")
        browser.one("#switch summary").click()
        browser.screenshot("fleet-switch")
        browser.one("#switch a[href$='/us/jobs']").click()
        browser.one(f"#job-{ids['us']} a").click()
        browser.one("#orders button[value=cancel]").click()
        browser.wait_text("cancelled", "#job h1 .status")
        assert [db.statuses() for db in fleet.values()] == [{"queued": 1}, {"cancelled": 1}, {"queued": 1}]
        browser.one("a.brand").click()
        browser.wait_text("asia", "#databases")
        browser.screenshot("fleet")
        browser.one("input[name=id]").send_keys(f"{ids['asia']}\n")
        browser.wait_text("database asia", "#switch")
        browser.quiet()
        browser.one("form[action$=logout] button").click()
        browser.one("input[name=token]")


def test_users_of_one_database_see_no_name(db: Database) -> None:
    with Service(db, processes=1, health_port="auto") as service, Dashboard(db) as page:
        assert enqueue(db, "t.effect") == [1]
        db.wait_for("select count(*) from supervisor.history", 1)
        assert "database=" not in service.get("/metrics")[1]
        assert not [event for event in service.log if "database" in event]
        assert 'id="switch"' not in page.get("/").text
