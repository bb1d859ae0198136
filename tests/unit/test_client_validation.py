"""Everything about a job is checked before the connection is touched."""

import json
import subprocess
import sys
from datetime import UTC, datetime, timedelta, timezone
from typing import Any

import psycopg
import pytest

from supervisor import NewJob, enqueue, enqueue_many, handler
from supervisor.core.db.queries.enqueue import single
from supervisor.core.model.new_job import SimilarJobs, json_elements
from supervisor.core.model.payload import EMPTY_JSON_OBJECT
from supervisor.errors import InvalidJob, SettingsInvalid
from tests.unit.jsonb import jsonb

LIGHT = (
    "typer",
    "rich",
    "structlog",
    "uvloop",
    "psycopg_pool",
    "prometheus_client",
    "pydantic_settings",
    "multiprocessing",
)


class Untouched(psycopg.Connection[Any]):
    """A connection on which nothing can be done: all that psycopg does on one begins with its `pgconn`."""

    def __init__(self) -> None:
        pass  # no server behind it

    @property
    def pgconn(self) -> Any:
        raise AssertionError("the connection was used")

    @pgconn.setter
    def pgconn(self, value: Any) -> None: ...

    def __del__(self, _warn: Any = None, /) -> None: ...


@pytest.fixture
def conn() -> Untouched:
    return Untouched()


@pytest.mark.parametrize(
    ("options", "field"),
    [
        ({"kind": ""}, "kind"),
        ({"kind": "a\x00"}, "kind"),
        ({"kind": 5}, "kind"),
        ({"kind": "é" * 65}, "kind"),
        ({"queue": ""}, "queue"),
        ({"queue": "a\nb"}, "queue"),
        ({"queue": "x" * 200}, "queue"),
        ({"priority": -101}, "priority"),
        ({"priority": 1.0}, "priority"),
        ({"priority": 2**63}, "priority"),
        ({"max_attempts": 0}, "max_attempts"),
        ({"max_crashes": 2**31}, "max_crashes"),
        ({"timeout": 0}, "timeout"),
        ({"timeout": timedelta(days=1000)}, "timeout"),
        ({"in_": -1}, "in_"),
        ({"in_": float("inf")}, "in_"),
        ({"in_": "1"}, "in_"),
        ({"in_": 1, "run_at": datetime.now(UTC)}, "in_"),
        ({"run_at": datetime(2026, 1, 1)}, "run_at"),  # noqa: DTZ001
        ({"run_at": "2026-01-01"}, "run_at"),
        ({"run_at": datetime.min.replace(tzinfo=timezone(timedelta(hours=5)))}, "run_at"),
        ({"unique_key": ""}, "unique_key"),
        ({"unique_key": "a\x00"}, "unique_key"),
        ({"unique_key": "x" * 1025}, "unique_key"),
        ({"on_conflict": "ignore"}, "on_conflict"),
        ({"headers": {"a": "\x00"}}, "headers.a"),
        ({"headers": [1]}, "headers"),
        ({"payload": {"a": ["\ud800"]}}, "payload.a[0]"),
        ({"payload": [1]}, "payload"),
        ({"schema": 'x"; drop table job; --'}, "schema"),
        ({"schema": ""}, "schema"),
        ({"schema": "X"}, "schema"),
    ],
)
def test_a_bad_job_is_refused_before_the_connection_is_touched(
    conn: Untouched, options: dict[str, Any], field: str
) -> None:
    given = {"kind": "mail", **options}
    with pytest.raises(InvalidJob) as caught:
        enqueue(conn, given.pop("kind"), given.pop("payload", None), **given)
    assert caught.value.field == field
    assert str(caught.value).startswith(f"job refused: {field}: ")
    assert "\n" not in str(caught.value)


def test_a_handlers_arguments_are_checked_before_the_connection_is_touched(conn: Untouched) -> None:
    def work(n: int) -> None: ...

    declared = handler("validated")(work)
    for call in (
        lambda: declared.enqueue(conn, "x"),  # type: ignore[call-overload]
        lambda: declared.at(priority=500).enqueue(conn, 1),
        lambda: declared.enqueue_many(conn, [{"n": 1}, {"n": None}]),
        lambda: declared.enqueue_many(conn, [5]),  # type: ignore[list-item]
        lambda: enqueue(conn, declared, {"m": 1}),
        lambda: enqueue(conn, declared),
        lambda: enqueue_many(conn, [{"n": 1}]),  # type: ignore[list-item]
    ):
        with pytest.raises(InvalidJob):
            call()


def test_nothing_to_send_sends_nothing(conn: Untouched) -> None:
    assert enqueue_many(conn, []) == []


def test_an_unknown_option_is_a_type_error(conn: Untouched) -> None:
    with pytest.raises(TypeError, match="prio"):
        enqueue(conn, "mail", prio=1)  # type: ignore[call-overload]


@pytest.mark.parametrize("wrong", [None, "postgresql://x", object()])
def test_a_non_connection_is_named_in_the_error(wrong: Any) -> None:
    with pytest.raises(InvalidJob, match=f"conn: must be a psycopg Connection.*{type(wrong).__name__}"):
        enqueue(wrong, "mail")


def test_a_bad_schema_setting_is_a_settings_error(conn: Untouched, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUPERVISOR_SCHEMA", "a-b")
    with pytest.raises(SettingsInvalid, match="SUPERVISOR_SCHEMA"):
        enqueue(conn, "mail")


def test_a_new_job_keeps_the_values_that_it_was_created_with() -> None:
    payload = {"n": [1]}
    job = NewJob("mail", payload)
    payload["n"].append(2)
    assert job.payload_json == '{"n":[1]}'
    assert "payload" not in repr(job)


def test_an_element_of_a_bulk_enqueue_holds_all_that_was_chosen() -> None:
    job = NewJob(
        'ma"il',
        {"n": 1e300, "s": 'a"\\'},
        queue="q'",
        priority=-3,
        run_at=datetime(2026, 1, 1, 1, tzinfo=timezone(timedelta(hours=2))),
        max_attempts=2,
        max_crashes=1,
        timeout=1.5,
        unique_key="k}",
        headers={"t": 1},
    )
    assert jsonb(job.element("replace")) == {
        "kind": 'ma"il',
        "payload": {"n": 1e300, "s": 'a"\\'},
        "queue": "q'",
        "priority": -3,
        "run_at": "2025-12-31T23:00:00+00:00",
        "max_attempts": 2,
        "max_crashes": 1,
        "timeout": 1.5,
        "unique_key": "k}",
        "on_conflict": "replace",
        "headers": {"t": 1},
    }
    assert json.loads(NewJob("mail", in_=timedelta(seconds=2)).element("skip"))["delay"] == 2


def test_jobs_that_are_alike_are_those_made_one_by_one() -> None:
    options: dict[str, Any] = {"queue": "q", "unique_key": "k", "unique_for": 5, "headers": {"h": 1}}
    made = [NewJob("mail", {"n": n}, **options) for n in range(3)]
    alike = SimilarJobs(made[0], [job.payload_json for job in made])
    assert list(json_elements(alike, "skip")) == [job.element("skip") for job in made]
    assert [job.element("skip") for job in alike] == [job.element("skip") for job in alike[:]]
    assert [job.payload_json for job in alike] == ['{"n":0}', '{"n":1}', '{"n":2}']
    assert (len(alike), alike[-1].payload_json, alike[1].more) == (3, '{"n":2}', {"unique_for": 5.0})


def test_default_options_are_not_sent() -> None:
    assert jsonb(NewJob("mail").element("skip")) == {"kind": "mail", "payload": {}}
    assert single(NewJob("mail"), EMPTY_JSON_OBJECT, "keep")[1] == ("mail", "{}")
    text, args = single(
        NewJob("mail", priority=1, unique_key="k", on_dead="hold", ordering_key="o"), EMPTY_JSON_OBJECT, "skip"
    )
    assert args == ("mail", "{}", 1, "o", "hold", "k")
    assert "priority => %s::int, ordering_key => %s::text, on_dead => %s::text, unique_key => %s::text" in text


def test_importing_the_package_loads_nothing_of_the_service() -> None:
    """Every producer and every worker imports it."""
    code = f"import sys, supervisor; print([m for m in {LIGHT!r} if m in sys.modules])"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


def test_the_parent_loads_no_code_that_runs_jobs():
    code = "import sys, supervisor.tools.cli.app, supervisor.service.parent.service; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert not {"supervisor.workflows", "supervisor.service.worker.state.run"} & set(loaded)


def test_a_producer_loads_only_what_it_uses_and_keeps_its_mocks():
    code = """if True:
        import sys, supervisor
        from unittest import mock

        real = supervisor.enqueue
        assert not {"pydantic", "supervisor.core.control"} & set(sys.modules)
        with mock.patch("supervisor.enqueue") as mocked, mock.patch("supervisor.handler") as other:
            assert "supervisor.core.control" not in sys.modules
            from supervisor import *
            assert (enqueue, handler) == (mocked, other)
        assert supervisor.enqueue is real and callable(supervisor.handler)
    """
    subprocess.run([sys.executable, "-c", code], check=True)


def test_a_mock_of_modules_loses_no_handler():
    code = """if True:
        from unittest import mock
        import sys, supervisor

        with mock.patch.dict(sys.modules, stripe=mock.Mock()):
            supervisor.handler("pay")(lambda: None)
        from supervisor.handler import registry
        assert list(registry()) == ["pay"]
    """
    subprocess.run([sys.executable, "-c", code], check=True)
