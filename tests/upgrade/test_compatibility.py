"""Programs of an earlier release do what they did there, for as long as their database expects that release."""

import asyncio
import json
import re

import psycopg
import pytest
from pydantic import BaseModel, Field, SecretStr
from structlog.testing import capture_logs

from supervisor import InDoubt, Job, Retry, Snooze, compatibility, get_job, handler
from supervisor.db.schema import expected_release
from supervisor.db.schema.migrate import migrate
from supervisor.errors import InvalidStep, SettingsInvalid
from supervisor.testing import run
from tests.db.shared import shares_db
from tests.durable.stage import DAY, db, shared_dbs, stage  # noqa: F401
from tests.support.service import ROOT
from tests.upgrade.releases import restore
from tests.upgrade.test_stored import upgrade

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


@pytest.fixture
def kept(stage):
    stage.conn.execute("update supervisor.migration set as_release = '0.2'")
    return stage


@pytest.mark.pg("18")
@pytest.mark.parametrize(
    ("release", "as_script", "expected"),
    [
        ("0.1.0", False, "0.2"),
        ("0.2.0", False, "0.2"),
        ("0.2.0", True, "0.2"),
        ("0.3.0", False, "0.3"),
        ("0.4.0", False, "0.4"),
        ("0.5.0", False, "0.5"),
        ("0.6.0", False, "0.5"),  # 0.6.0 added no switch
        ("0.7.0", False, "0.5"),
        ("0.8.0", False, "0.5"),
        ("0.9.0", False, "0.5"),
    ],
)
def test_a_database_expects_the_release_that_it_comes_from(blank_db, monkeypatch, release, as_script, expected):
    monkeypatch.setenv(compatibility.VARIABLE, "0.5")  # it overrides, and is not stored
    restore(blank_db, release)
    assert expected_release.read(blank_db.connect(), "supervisor") == expected
    upgrade(blank_db, release, as_script)
    assert expected_release.read(blank_db.connect(), "supervisor") == expected
    assert migrate(blank_db.conninfo, as_release="0.5.0").as_release == "0.5"


@pytest.mark.parametrize("is_exact", [True, False])
def test_release_0_10_comes_after_0_9(db, is_exact):
    assert migrate(db.conninfo, as_release="0.10.0").as_release == "0.10"
    if not is_exact:
        db.execute("update supervisor.migration set as_release = '0.10'")

    assert expected_release.read(db.connect(), "supervisor") == "0.10"
    assert compatibility.legacy_behaviours_of("0.10") == []
    assert db.value("select supervisor.journal_release('0.10.0', '{}')") == "0.10"


def test_the_manual_has_the_table_and_one_module_asks_for_each_point():
    rows = re.findall(
        r"^\| `(\w+)` \| (.+) \| (.+) \| (.+) \|$", (ROOT / "docs/reference/legacy.md").read_text(), re.MULTILINE
    )
    latest_first = sorted(compatibility.POINTS.items(), key=lambda item: item[1].since, reverse=True)
    assert rows == [(name, *point[:3]) for name, point in latest_first]
    lists = ("compatibility.py", "function_files.py")  # the second names the folder follow_ups
    sources = [file.read_text() for file in (ROOT / "supervisor").rglob("*.py") if file.name not in lists]
    asking = {
        name: sum(f'"{name}"' in text or f"'{name}'" in text for text in sources) for name in compatibility.POINTS
    }
    assert asking == dict.fromkeys(compatibility.POINTS, 1)


def test_the_changelog_asks_for_five_things_at_most_before_an_upgrade():
    _, *releases, _first = (ROOT / "CHANGELOG.md").read_text().split("\n## ")
    for release in filter(lambda text: text.strip() != "Unreleased", releases):
        parts = [part.partition("\n")[::2] for part in release.split("\n### ")[1:]]
        headings = ["Before you upgrade", "Changed behaviour", "New", "Fixed"]
        if release.startswith("Unreleased"):  # it gets each heading with its first entry
            headings = [heading for heading in headings if heading in dict(parts)]
        assert [heading for heading, _ in parts] == headings
        assert len(re.findall(r"^ *\* ", dict(parts).get("Before you upgrade", ""), re.MULTILINE)) <= 5


def test_a_new_database_keeps_nothing(stage):
    assert compatibility.legacy_behaviours_of(expected_release.read(stage.conn, "supervisor")) == []


def test_the_variable_overrides_the_database_and_must_name_a_release(monkeypatch):
    with compatibility.expecting("0.2"):
        assert compatibility.is_kept("lossy_value")
        monkeypatch.setenv(compatibility.VARIABLE, "0.3.0")
        assert not compatibility.is_kept("lossy_value")
    monkeypatch.setenv(compatibility.VARIABLE, "2")
    with pytest.raises(SettingsInvalid, match=r"SUPERVISOR_AS_RELEASE: must be one of the releases 0\.1, 0\.2"):
        compatibility.is_kept("lossy_value")


@pytest.mark.parametrize("in_task", [False, True])
@pytest.mark.parametrize("how", ["raise", "retry", "snooze", "later"])
def test_a_step_is_tried_again_after_the_handler_has_reported_its_error(kept, how, in_task):
    send = kept.failing(2)

    async def sending(job):
        try:
            return await job.step("send", send, "send")
        except ValueError as error:
            await job.step("tell", kept.do, "tell")
            if how != "later":
                raise {"raise": error, "retry": Retry(1), "snooze": Snooze(1)}[how] from None
        finally:
            await job.step("free", kept.do, "free")
        raise RuntimeError("not sent")

    async def report(job: Job):
        sent = await (asyncio.create_task(sending(job)) if in_task else sending(job))
        await job.sleep("rest", DAY)
        return await job.step("file", kept.do, "file", sent)

    assert kept.play(report).done() == ["send failed", "tell", "free", "send failed", "send", "file send"]


def test_an_error_that_the_handler_has_got_over_is_not_tried_again(kept):
    ship = kept.failing(1)

    async def order(job: Job):
        try:
            await job.step("ship", ship, "ship")
        except ValueError:
            await job.step("refund", kept.do, "refund")
        await job.sleep("rest", DAY)

    assert kept.play(order).done() == ["ship failed", "refund"]


class Receipt(BaseModel):
    id: int
    token: SecretStr | None = None
    raw: str = Field("", exclude=True)


class Signed(Receipt):
    by: str


@pytest.mark.parametrize("value", [Signed(id=4, by="ann"), Receipt(id=4, token="t"), Receipt(id=4, raw="r")])
def test_a_lossy_value_is_stored_and_one_warning_names_the_handler(kept, value):
    def pay() -> Receipt:
        return value

    async def order(job: Job):
        ids = [(await job.step("pay", pay)).id for _ in range(2)]
        await job.sleep("rest", DAY)
        return ids

    with capture_logs() as log:
        assert kept.play(order).result == [4, 4]
    warned = [(one["point"], one["kind"]) for one in log if one["event"] == "compatibility.kept"]
    assert warned == [("lossy_value", kept.ran[0].kind)]


def test_the_variable_applies_in_a_test_without_a_database(stage, monkeypatch):
    def pay() -> Receipt:
        return Signed(id=4, by="ann")

    @handler("stage.pay")
    def order(job: Job):
        job.step("pay", pay)

    assert run(order).status == "dead"
    monkeypatch.setenv(compatibility.VARIABLE, "0.2")
    assert run(order).status == "done"


@pytest.mark.parametrize("caught", [InDoubt, ()])
def test_a_handler_may_catch_a_step_in_doubt(kept, caught):
    charge = kept.failing(1)

    def find(what):
        raise InDoubt(kept.do("asked"))

    async def order(job: Job):
        try:
            await job.step("charge", charge, "charge", find=find)
        except caught:
            await job.step("ticket", kept.do, "ticket")
        await job.sleep("rest", DAY)

    kept.play(order)
    if caught:
        assert kept.done() == ["charge failed", "asked", "ticket"]
    else:
        kept.error("in_doubt")
        assert [step.state for step in get_job(kept.conn, kept.id).steps] == ["in doubt"]
        kept.retry().error("in_doubt")
        kept.conn.execute("select supervisor.answer_step(%s, 'charge', '1')", [kept.id])
        assert kept.go().finish().done() == ["charge failed", "asked", "asked"]


@pytest.mark.parametrize("caught", [InvalidStep, ()])
@pytest.mark.parametrize("wrong", ["value", "name", "time", "nested", "jobs"])
def test_a_handler_may_catch_a_refusal_of_a_step(kept, wrong, caught):
    def order(job: Job):
        calls = {
            "value": lambda: job.step("open", lambda: kept.do("open") and object()),
            "name": lambda: job.step("", kept.do, "never"),
            "time": lambda: job.sleep("nap", "soon"),
            "nested": lambda: job.step("open", lambda: kept.do("open") and job.step("inner", kept.do, "never")),
            "jobs": lambda: job.gather("parts", [7]),
        }
        try:
            calls[wrong]()
        except caught:
            job.step("ticket", kept.do, "ticket")
        job.sleep("rest", DAY)

    kept.play(order)
    if caught:
        assert kept.done() == ["open"] * (wrong in ("value", "nested")) + ["ticket"]
    else:
        kept.error("step")
    if wrong == "value" and not caught:
        kept.conn.execute("select supervisor.answer_step(%s, 'open', '1')", [kept.id])
        assert kept.go().finish().done() == ["open"]


def test_a_large_payload_from_sql_reaches_its_handler(kept):
    @handler("stage.large")
    def large(text: str):
        kept.do(len(text))

    kept.conn.execute("select supervisor.enqueue('stage.large', jsonb_build_object('text', repeat('x', 17000000)))")
    assert kept.go().effects == ["17000000"]


@pytest.mark.parametrize(
    "call",
    [
        "signal('s', to_json(repeat('x', 2000000)))",
        f"enqueue('k', '{json.dumps({'a': json.loads('[' * 130 + ']' * 130)})}')",
        "enqueue('k', delay => '20 years')",
        "publish('topic ')",
    ],
    ids=["size", "depth", "delay", "name"],
)
def test_sql_warns_of_values_beyond_a_limit(kept, call):
    warnings = []
    kept.conn.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    kept.conn.execute(f"select supervisor.{call}")
    kept.conn.execute("update supervisor.migration set as_release = '0.3'")
    with pytest.raises(psycopg.errors.InvalidParameterValue) as refused, kept.conn.transaction():
        kept.conn.execute(f"select supervisor.{call}")
    assert set(warnings) == {refused.value.diag.message_primary.removeprefix("event refused: ")}
