"""A job that release 0.10.0 began with inferred replay continues with its keys, or waits and says why."""

import json
from collections import Counter

import pytest

from supervisor.core.db.schema.migrate import migrate
from tests.support.cli import Cli
from tests.support.jobs import enqueue, job
from tests.support.logins import OWNER
from tests.support.service import Service
from tests.upgrade import releases

HANDLERS = "tests.upgrade.adopted_handlers"
CONTINUING = ("sequential", "interrupted", "tasks_without_steps", "key_alone", "key_for_item", "obsolete")
PORTABLE = {
    "gathered": "job.spawn('one', function, item)",
    "reordered": "different arguments",
    "deadline": "a timeout of asyncio",
    "block": "cannot be used as a `with` block",
    "removed": "the replay did not reach it",
    "clock": "different arguments",
    "detached": "the replay did not reach it",
}
UNPORTABLE = {"pool": "job.spawn", "key_in_thread": "would give it another key"}
HELD = "select count(*) from supervisor.job where lease is null and last_error like 'held since the upgrade%%'"


class Upgrade:
    """A database in which release 0.10.0 has begun one job of each kind."""

    def __init__(self, db, directory, kinds):
        self.db, self.directory, self.old = db, directory, releases.of("0.10.0")
        assert self.old.command(db, "migrate").returncode == 0
        db.execute("create table public.call (id serial, kind text, note text, key text)")
        db.execute("grant all on public.call, public.call_id_seq to public")
        self.ids = {kind: enqueue(db, kind, max_attempts=2)[0] for kind in kinds}
        with self.service("old") as service:
            resting = "select count(*) from supervisor.job where lease is null and run_at > now() + interval '1 min'"
            db.wait_for(resting, len(kinds), 60)
            service.wait_ready(60)
            assert service.stop() == 0

    def service(self, stage):
        root = {"root": self.old.root} if stage == "old" else {}
        settings = {"handlers": HANDLERS, "roles": OWNER, "processes": 1, "retry_base_s": 600}
        return Service(self.db, env={"STAGE": stage}, **settings, **root)

    def command(self, *words, stage="same"):
        settings = {"SUPERVISOR_DATABASE_URL": self.db.conninfo, "SUPERVISOR_HANDLERS": HANDLERS, "STAGE": stage}
        return Cli(self.directory, EFFECTS_DATABASE_URL=self.db.conninfo, **settings)(*words)

    def named_by_check(self, *words, stage="same"):
        """The kinds whose jobs `check` reports as problems."""
        findings = json.loads(self.command("check", "--json", *words, stage=stage).out)["findings"]
        return {one["kind"] for one in findings if one["of"] == "jobs" and one["level"] == "problem"}

    def wake(self):
        self.db.execute("select supervisor.signal('go')")
        self.db.execute("update supervisor.job set run_at = now() where lease is null")

    def calls(self):
        return self.db.rows("select kind, note, key from public.call order by id")

    def wait_done(self, count):
        self.db.wait_for("select count(*) from supervisor.history", count, 60)

    def assert_each_effect_has_one_key(self):
        """Only a call whose reply was lost is repeated, and then with its key."""
        calls = Counter(call for call in self.calls() if not call[1].startswith("called"))
        assert len({call[:2] for call in calls}) == len(calls)
        assert {call: times for call, times in calls.items() if times != (2 if call[1] == "charge" else 1)} == {}
        assert len({key for *_, key in calls if key}) == sum(bool(key) for *_, key in calls)


def test_a_sequential_job_continues_with_its_keys(blank_db, tmp_path):
    upgrade = Upgrade(blank_db, tmp_path, CONTINUING)
    assert upgrade.named_by_check() == set()
    migrate(blank_db.conninfo)

    with upgrade.service("same"):
        upgrade.wake()
        upgrade.wait_done(len(CONTINUING))

    upgrade.assert_each_effect_has_one_key()
    assert Counter(kind for kind, *_ in upgrade.calls()) == {
        "sequential": 6, "interrupted": 3, "tasks_without_steps": 2, "key_alone": 2, "key_for_item": 2,
        "obsolete": 1,
    }  # fmt: skip


def test_a_job_that_cannot_be_replayed_waits_until_its_handler_is_ported(blank_db, tmp_path):
    db, upgrade = blank_db, Upgrade(blank_db, tmp_path, PORTABLE)
    assert upgrade.named_by_check() == set(PORTABLE)
    assert upgrade.named_by_check(stage="ported") == set()
    migrate(db.conninfo)
    before = upgrade.calls(), dict(db.rows("select id, attempts from supervisor.job"))

    with upgrade.service("same") as service:
        for runs in (1, 2):
            upgrade.wake()
            service.wait_event("job.held", count=runs * len(PORTABLE))
            db.wait_for(HELD, len(PORTABLE))

    assert (upgrade.calls(), dict(db.rows("select id, attempts from supervisor.job"))) == before
    for kind, reason in PORTABLE.items():
        row = job(db, upgrade.ids[kind])
        assert reason in row["last_error"], kind
        assert [entry["event"] for entry in row["errors"]].count("snoozed") == 1
    assert "held since the upgrade" in upgrade.command("jobs", "show", str(upgrade.ids["gathered"])).out
    findings = json.loads(upgrade.command("doctor", "--json").out)["findings"]
    assert [one["level"] for one in findings if one["check"] == "held"] == ["problem"] * len(PORTABLE)

    db.execute("update supervisor.step set until = now() where name = 'asyncio.timeout'")  # the old deadline
    with upgrade.service("ported"):
        upgrade.wake()
        upgrade.wait_done(len(PORTABLE))

    upgrade.assert_each_effect_has_one_key()
    assert Counter(kind for kind, *_ in upgrade.calls()) == {
        "gathered": 4, "reordered": 3, "deadline": 1, "block": 1, "removed": 1, "clock": 1, "detached": 3,
    }  # fmt: skip


@pytest.mark.parametrize("was_dead", [False, True])
def test_a_job_that_cannot_be_ported_is_named_by_the_check_and_then_waits(blank_db, tmp_path, was_dead):
    db, upgrade = blank_db, Upgrade(blank_db, tmp_path, UNPORTABLE)
    if was_dead:
        db.execute("update supervisor.job set headers = '{}'")
        db.execute("select supervisor.bury(id, 'dead', 'attempts') from supervisor.job where kind = 'key_in_thread'")
        db.execute("delete from supervisor.job where kind = 'refund'")
    assert upgrade.named_by_check("--dead") == set(UNPORTABLE)
    migrate(db.conninfo)
    assert upgrade.named_by_check("--dead") == set(UNPORTABLE)
    if was_dead:
        assert upgrade.command("jobs", "retry", str(upgrade.ids["key_in_thread"])).code == 0

    with upgrade.service("same"):
        for _ in range(3):
            upgrade.wake()
            db.wait_for(f"{HELD} and run_at > now()", len(UNPORTABLE))

    for kind, reason in UNPORTABLE.items():
        assert reason in job(db, upgrade.ids[kind])["last_error"]
    assert upgrade.calls().count(("key_in_thread", "called on the same code", "")) == 1  # it is no replay


def test_the_old_release_finishes_a_job_that_cannot_be_ported_before_the_migration(blank_db, tmp_path):
    db, upgrade = blank_db, Upgrade(blank_db, tmp_path, UNPORTABLE)
    assert releases.of("0.11.0").command(db, "migrate").returncode == 0
    assert upgrade.named_by_check() == set(UNPORTABLE)

    db.execute("update supervisor.job set attempts = 1")
    with upgrade.service("old"):
        upgrade.wake()
        upgrade.wait_done(len(UNPORTABLE))

    assert upgrade.named_by_check() == set()
    upgrade.assert_each_effect_has_one_key()


def test_a_job_that_this_release_began_is_not_held(blank_db, tmp_path):
    db, upgrade = blank_db, Upgrade(blank_db, tmp_path, [])
    [waiting] = enqueue(db, "key_in_thread", max_attempts=2)
    db.execute("delete from supervisor.parent")
    migrate(db.conninfo)
    [new] = enqueue(db, "key_in_thread", max_attempts=2)
    [refused] = enqueue(db, "block")

    with upgrade.service("same"):
        db.wait_for("select count(*) from supervisor.job where last_error ~ 'reply was lost' and lease is null", 2)
        assert upgrade.named_by_check() == set()
        upgrade.wake()
        db.wait_for(f"select count(*) from supervisor.history where id in ({waiting}, {new})", 2)
        db.wait_for(f"select status from supervisor.jobs where id = {refused}", "dead")

    assert sorted(Counter(key for _, note, key in upgrade.calls() if note == "charge").values()) == [2, 2]


def test_a_job_that_the_old_release_began_on_the_schema_of_0_11_is_held(blank_db, tmp_path):
    db, upgrade = blank_db, Upgrade(blank_db, tmp_path, [])
    db.execute("delete from supervisor.parent")
    assert releases.of("0.11.0").command(db, "migrate").returncode == 0
    with upgrade.service("old"):
        enqueue(db, "key_in_thread", max_attempts=2)
        db.wait_for("select count(*) from supervisor.job where last_error ~ 'reply was lost' and lease is null", 1)
    db.execute("delete from supervisor.parent")
    migrate(db.conninfo)

    with upgrade.service("same"):
        upgrade.wake()
        db.wait_for(HELD, 1)


def test_only_a_workflow_that_the_old_release_began_may_signal_outside_a_step(blank_db, tmp_path):
    db, upgrade = blank_db, Upgrade(blank_db, tmp_path, ["announcing"])
    assert upgrade.named_by_check() == set()
    db.execute("delete from supervisor.parent")
    migrate(db.conninfo)
    [new] = enqueue(db, "announcing")

    with upgrade.service("same"):
        upgrade.wake()
        upgrade.wait_done(1)
        db.wait_for(f"select status from supervisor.jobs where id = {new}", "dead")

    assert "outside a step" in job(db, new)["last_error"]
    assert [note for _, note, _ in upgrade.calls()] == ["pay first", "pay last"]


def test_a_handler_without_steps_leaves_a_workflow_that_the_old_release_began(blank_db, tmp_path):
    kinds = ["rolled_back.sync", "rolled_back.async", "rolled_back.batch"]
    db, upgrade = blank_db, Upgrade(blank_db, tmp_path, [*kinds, "strict"])
    findings = json.loads(upgrade.command("check", "--json").out)["findings"]
    assert {one["kind"] for one in findings if "the handler has none" in str(one)} == set(kinds)
    migrate(db.conninfo)

    with upgrade.service("same"):
        upgrade.wake()
        waiting = "select count(*) from supervisor.job where lease is null and last_error ~ 'has recorded steps'"
        db.wait_for(f"{waiting} and attempts = 0", len(kinds))
        upgrade.wait_done(1)
    with upgrade.service("ported"):
        upgrade.wake()
        upgrade.wait_done(len(kinds) + 1)

    assert Counter(note for _, note, _ in upgrade.calls()) == {"pay first": 4, "pay last": 4}
