"""A placeholder such as `{order.tenant}` names a field of an argument, with the same result in Python and in SQL."""

import json
from dataclasses import dataclass
from typing import Any, TypedDict

import psycopg
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, ConfigDict, Field
from pydantic.alias_generators import to_camel

from supervisor import Batch, NewJob, cancel_jobs, correct_job, handler
from supervisor.core.control.correction import _redact
from supervisor.core.model.keys import arguments_of_call, fill_keys, template_arguments
from supervisor.errors import InvalidHandler, InvalidJob
from tests.db.shared import shares_db
from tests.support.declarations import declare
from tests.support.key_templates import IN_PYTHON, IN_SQL, stored_as  # noqa: F401
from tests.support.registry import own_registry  # noqa: F401

pytestmark = shares_db


@dataclass
class Address:
    country: str = "de"


class Order(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel)

    tenant_id: int
    sales_region: str = "eu"
    ship_to: Address | None = Address("fr")
    note: str = ""
    labels: list[str] = Field(default_factory=list)


KEY = "{order.tenant_id}/{order.sales_region}/{order.ship_to.country}"
ORDERS = {
    "1/eu/fr": {"tenantId": 1},
    "2/us/de": {"tenantId": 2, "salesRegion": "us", "shipTo": {}},
    "3/eu/": {"tenantId": 3, "shipTo": None},
}


@pytest.fixture
def sync(db):
    @handler("keys.sync", unique_key=KEY, fair_key="{order.tenant_id}", tags=["in:{order.sales_region}"])
    def sync(order: Order) -> None: ...

    declare(db, {sync.kind: sync.declared})
    return sync


def keys(db):
    return db.rows("select unique_key, fair_key, tags from supervisor.jobs order by id")


EXPECTED = [(key, key[0], [f"in:{key[2:4]}"]) for key in ORDERS]


@pytest.mark.usefixtures("stored_as")
@pytest.mark.parametrize("way", IN_PYTHON)
def test_every_way_in_python_follows_aliases_and_defaults(db, sync, way):
    for order in ORDERS.values():
        IN_PYTHON[way](db.connect(), sync, {"order": order})
    assert keys(db) == EXPECTED


@pytest.mark.parametrize("call", IN_SQL)
def test_every_way_in_sql_follows_aliases_and_defaults(db, sync, call):
    for order in ORDERS.values():
        db.execute(f"select from supervisor.{call}", [json.dumps({"order": order})])
    assert keys(db) == EXPECTED
    with pytest.raises(psycopg.errors.InvalidParameterValue, match=r"\{order.tenant_id\} .* lacks this field"):
        db.execute(f"select from supervisor.{call}", ['{"order": {}}'])


def test_a_key_of_one_job_may_name_any_field(sync):
    job = sync.at(ordering_key="{order.ship_to.country}{order.note}").new_job(Order(tenantId=1, note="!"))
    assert job.keys["ordering_key"] == "fr!"
    with pytest.raises(InvalidJob, match="with a list or an object"):
        sync.at(ordering_key="{order.labels}").new_job(Order(tenantId=1))


class Renamed(BaseModel):
    id: int = Field(validation_alias=AliasChoices("id", "ref"))
    deep: int = Field(0, validation_alias=AliasPath("a", "b"))
    parent: Renamed | None = None

    @property
    def double(self) -> int:
        return 2 * self.id


class Typed(TypedDict):
    id: int


@pytest.mark.parametrize(
    ("annotation", "key", "value"),
    [
        (Renamed, "{given.id}", {"ref": 7}),
        (Renamed, "{given.parent.parent.id}", {"id": 1, "parent": {"id": 2, "parent": {"ref": 7}}}),
        (Typed, "{given.id}", {"id": 7}),
        (Renamed | Typed | None, "{given.id}", {"id": 7}),
        (dict[str, Order], "{given.first.tenant_id}", {"first": {"tenantId": 7}}),
        (Any, "{given.a.b}", {"a": {"b": 7.0}}),
    ],
)
def test_each_type_with_fields_can_fill_a_key(db, annotation, key, value):
    def takes(given: annotation) -> None: ...

    declared = handler("keys.typed", unique_key=key)(takes).declared
    declare(db, {"keys.typed": declared})
    db.execute("select from supervisor.enqueue('keys.typed', %s::jsonb)", [json.dumps({"given": value})])
    assert db.value("select unique_key from supervisor.job") == "7"
    assert NewJob("keys.typed", {"given": value}).filled(declared).unique_key == "7"


@pytest.mark.parametrize("option", ["unique_key", "needs"])
@pytest.mark.parametrize("name", ["given.di", "given.ref", "given.double", "given.deep", "given.id.real"])
def test_what_is_no_stored_field_is_refused_at_import(option, name):
    def takes(given: Renamed) -> None: ...

    with pytest.raises(InvalidHandler, match=f"'{name}' is not an argument or a stored field"):
        handler("keys.wrong", **{option: f"k:{{{name}}}"})(takes)


def test_an_omitted_argument_the_item_of_a_batch_and_a_task_have_attributes():
    @handler("keys.omitted", unique_key="{order.tenant_id}")
    def omitted(order: Order = Order(tenantId=7)) -> None: ...  # noqa: B008

    @handler("keys.batch", batch=2, unique_key="{ship_to.country}")
    def batch(orders: Batch[Order]) -> None: ...

    def task(order): ...

    assert omitted.new_job().unique_key == "7"
    assert batch.new_job(Order(tenantId=1, shipTo=Address("it"))).unique_key == "it"
    templates = {"unique_key": "{order.id}"}
    arguments = template_arguments(templates, arguments_of_call(task, 0))
    assert fill_keys(templates, '{"args": [{"id": 7}]}', arguments) == {"unique_key": "7"}


def test_a_dependency_can_name_an_attribute():
    @handler("keys.needs", needs="shop:{order.tenant_id}:{order.sales_region}")
    def needs(order: Order) -> None: ...

    assert needs.needs.of('{"order": {"tenantId": 7}}') == ("shop:7:eu",)


@pytest.mark.usefixtures("stored_as")
def test_an_edit_fills_the_keys_again(db, sync):
    conn = db.connect()
    job = sync.enqueue(conn, Order(tenantId=2, salesRegion="us"))
    cancel_jobs(conn, job.id)
    correct_job(conn, job, {"order": Order(tenantId=4, salesRegion="uk")}, retry=True)
    assert keys(db) == [("4/uk/fr", "4", ["in:uk"])]


def test_an_encrypted_edit_shows_the_database_only_the_fields_of_keys(sync):
    order = {"tenantId": 2, "note": "private", "shipTo": {"country": "it"}}
    visible = _redact({"order": order}, sync.declared["arguments"])
    assert visible == {"order": {"tenantId": 2, "shipTo": {"country": "it"}}}
