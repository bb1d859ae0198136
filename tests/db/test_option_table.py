"""The table of a job's options agrees with each list that is not made from it: typed signatures and limits in SQL."""

import inspect
import json
from datetime import timedelta
from typing import Any

import psycopg
import pytest

from supervisor import NewJob, handler
from supervisor.core.model.options import (
    DECLARABLE_OPTIONS,
    OPTIONS,
    DeclaredOptions,
    EnqueueOptions,
    OptionScope,
    ScheduledOptions,
)
from supervisor.errors import InvalidJob
from tests.db.shared import shares_db
from tests.support.database import Database

pytestmark = shares_db

RATE = {"rate_key": "r", "rate_limit": 10**9, "rate_period": 60, "rate_cost": 1}


def given(where: OptionScope) -> set[str]:
    return {option.keyword or name for name, option in OPTIONS.items() if where in option.scope}


def test_the_typed_signatures_have_the_options_of_the_table() -> None:
    assert EnqueueOptions.__annotations__.keys() == given(OptionScope.JOB) | {"schema"}
    assert inspect.signature(NewJob).parameters.keys() == given(OptionScope.JOB) - {"on_conflict"} | {"kind", "payload"}
    assert ScheduledOptions.__annotations__.keys() == given(OptionScope.SCHEDULE)
    assert DeclaredOptions.__annotations__.keys() == set(DECLARABLE_OPTIONS)
    assert inspect.signature(handler).parameters.keys() & given(OptionScope.JOB) == given(OptionScope.HANDLER)


def test_a_handler_takes_no_other_option() -> None:
    options: dict[str, Any] = {"after": [1]}
    with pytest.raises(TypeError, match="unexpected keyword argument 'after'"):
        handler("table.other", **options)


def test_a_schedule_in_sql_takes_no_other_option(db: Database) -> None:
    for name in (name for name, option in OPTIONS.items() if option.scope == OptionScope.JOB):
        with pytest.raises(psycopg.errors.InvalidParameterValue, match=f"options must not have .*{name}"):
            db.rows("select supervisor.add_schedule('s', 'k', '* * * * *', options => %s)", [json.dumps({name: None})])


@pytest.mark.parametrize("name", [name for name, option in OPTIONS.items() if option.type.limits])
def test_python_and_sql_keep_the_limits_of_the_table(db: Database, name: str) -> None:
    option = OPTIONS[name]
    assert option.type.limits is not None
    least, most = option.type.limits
    beside: dict[str, Any] = RATE if option.key == "rate_key" else {option.key: "k"} if option.key else {}
    length = option.type.sql == "interval"
    for value, fits in ((least - 1, False), (least or int(length), True), (most, True), (most + 1, False)):
        options = {**beside, name: value}
        typed = {one: timedelta(seconds=v) if OPTIONS[one].type.sql == "interval" else v for one, v in options.items()}
        named = ", ".join(f"{one} => %s::{OPTIONS[one].type.sql}" for one in options)
        ways: list[tuple[str, list[Any]]] = [
            (f"select supervisor.enqueue('k', {named})", list(typed.values())),
            ("select supervisor.enqueue_many(%s)", [json.dumps([{"kind": "k", **options}])]),
            ("select supervisor.enqueue_batch('[]', %s)", [json.dumps({"kind": "k", **options})]),
            ("select supervisor.add_schedule('s', 'k', '* * * * *', options => %s)", [json.dumps(options)]),
        ]
        if name == "batch_window":  # `enqueue` takes it only from a handler's declaration
            db.execute("delete from supervisor.handler")
            db.execute("insert into supervisor.handler (kind, options) values ('w', %s)", [json.dumps(options)])
            ways[0] = "select supervisor.enqueue('w')", []
        if fits:
            NewJob("k", **options)
            for text, arguments in ways:
                db.rows(text, arguments)
            continue
        with pytest.raises(InvalidJob, match=name):
            NewJob("k", **options)
        for text, arguments in ways:
            with pytest.raises(psycopg.DataError, match=f"{name}|integer out of range"):
                db.rows(text, arguments)
