"""A deploy or a rollback may add or remove a dataclass field that has a default. Other changes are still noticed."""

from dataclasses import field, make_dataclass
from functools import partial
from uuid import uuid4

import pytest

from supervisor import SyncJob, workflow
from supervisor.workflows.journal.arguments import as_recorded, digest_of_data
from supervisor.workflows.journal.origin import hash_of
from tests.db.shared import shares_db
from tests.workflows.stage import db, key, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


def plan(*more):
    return make_dataclass("Plan", ["name", ("months", int, 12), *more], frozen=True)


OLD, NEW, WITH_FACTORY = plan(), plan(("seats", int, 1)), plan(("token", object, field(default_factory=uuid4)))


@pytest.mark.parametrize("is_bound", [False, True])
@pytest.mark.parametrize(
    ("first", "second", "status"),
    [
        (OLD("pro"), NEW("pro"), "done"),
        (NEW("pro", 6), OLD("pro", 6), "done"),
        ({"a": [OLD(OLD("pro"))]}, {"a": [WITH_FACTORY(WITH_FACTORY("pro"))]}, "done"),
        (OLD("pro"), NEW("free"), "dead"),
        (OLD("pro"), NEW("pro", 6), "dead"),
        (NEW("pro"), NEW("pro", seats=2), "dead"),
        (OLD("pro"), make_dataclass("Other", ["name", ("days", int, 1)], frozen=True)("pro"), "dead"),
    ],
)
def test_only_fields_with_defaults_may_come_and_go(stage, key, first, second, status, is_bound):
    def book(plan) -> None:
        stage.do("book")

    def order(job: SyncJob):
        given = turned(job, first, second)
        job.step("book", *[partial(book, plan=given)] if is_bound else [book, given])
        job.wait_for("packed")

    stage.start(order, declare=workflow).signal("packed")
    assert (stage.status, stage.effects) == (status, ["book"])


def test_the_digest_is_the_one_that_earlier_releases_stored():
    stored = hash_of("""7 (["('months', 12)", "('name', 'pro')"],)""") + ".."
    assert as_recorded(digest_of_data(7, (OLD("pro"),), None), stored, None) == stored
