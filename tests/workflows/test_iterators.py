"""An iterator in a result arrives whole, or the result is refused. It never arrives empty."""

from collections.abc import Generator, Iterable
from typing import Annotated, Any

import pytest
import sqlalchemy
from pydantic import BaseModel, Field, PlainSerializer

from supervisor import SyncJob, get_job, handler, result_of, workflow
from supervisor.testing import drain
from tests.support.registry import own_registry  # noqa: F401

ROWS = [1, 2, 3]


class Page(BaseModel):
    rows: Iterable[Any]


class RenamedPage(Page):
    number: int = Field(serialization_alias="pageNumber")


def in_a_model() -> Page:
    return Page(rows=ROWS)


def in_a_dict() -> dict[str, Iterable[int]]:
    return {"rows": iter(ROWS)}


def in_a_nested_model() -> list[Page]:
    return [Page(rows=ROWS)]


def from_a_query() -> list[int]:
    return sqlalchemy.create_engine("sqlite://").connect().scalars(sqlalchemy.text("values (1), (2), (3)"))


def too_large() -> Page:
    return Page(rows=["x" * 2**20] * 20)


def not_json() -> Page:
    return Page(rows=[1, float("nan"), object()])


def only_readable_by_name() -> RenamedPage:
    return RenamedPage(rows=ROWS, number=1)


@pytest.mark.parametrize(
    ("function", "rows_of"),
    [
        (in_a_model, lambda result: result.rows),
        (in_a_dict, lambda result: result["rows"]),
        (in_a_nested_model, lambda result: result[0].rows),
        (from_a_query, lambda result: result),
    ],
)
def test_a_workflow_gets_all_rows_of_its_child(db, function, rows_of):
    conn, child = db.connect(), handler("child")(function)

    @workflow("parent", result_for=60)
    def parent(job: SyncJob) -> list[int]:
        return list(rows_of(job.gather("read", [child.new_job()])[0]))

    job_id = parent.enqueue(conn).id
    drain(conn)

    assert result_of(conn, job_id, timeout=0) == ROWS


@pytest.mark.parametrize("function", [too_large, not_json, only_readable_by_name])
def test_a_step_whose_rows_cannot_be_recorded_does_not_return_none_of_them(db, function):
    conn, got = db.connect(), []

    @workflow("import", max_attempts=1)
    def run_import(job: SyncJob) -> None:
        got.append(list(job.step("read", function).rows))

    job_id = run_import.enqueue(conn).id
    drain(conn)

    assert (got, get_job(conn, job_id).status) == ([], "dead")


def as_an_iterable() -> Iterable[int]:
    return from_a_query()


def as_a_generator() -> Generator[int] | None:
    return from_a_query()


def beside_a_generator() -> dict[str, Iterable[int]]:
    return {"before": iter(ROWS), "rows": from_a_query(), "after": iter(ROWS)}


def as_a_list_beside_a_generator() -> tuple[Iterable[int], list[int]]:
    return iter(ROWS), from_a_query()


def with_a_serializer() -> Annotated[Any, PlainSerializer(lambda row: row._asdict())]:
    return sqlalchemy.create_engine("sqlite://").connect().execute(sqlalchemy.text("select 7 as id")).one()


def beside_a_model() -> tuple[Page, Iterable[int]]:
    return Page(rows=ROWS), from_a_query()


@pytest.mark.parametrize(
    ("function", "stored"),
    [
        (as_an_iterable, ROWS),
        (as_a_generator, ROWS),
        (beside_a_generator, {"before": ROWS, "rows": ROWS, "after": ROWS}),
        (as_a_list_beside_a_generator, [ROWS, ROWS]),
        (with_a_serializer, {"id": 7}),
    ],
)
def test_the_rows_of_a_query_are_stored_whole_under_each_type_that_fits_them(db, function, stored):
    conn = db.connect()
    job_id = handler("read", result_for=60)(function).enqueue(conn).id
    drain(conn)

    assert result_of(conn, job_id, timeout=0) == stored


def test_a_second_try_at_a_result_does_not_store_a_model_without_its_rows(db):
    conn = db.connect()
    handler("read", result_for=60)(beside_a_model).enqueue(conn)
    drain(conn)

    assert db.rows("select value::jsonb from supervisor.result") in ([], [([{"rows": ROWS}, ROWS],)])


class Cursor(BaseModel):
    page: int = Field(serialization_alias="pageNumber")

    def __next__(self) -> int:
        return self.page


def open_cursor() -> Cursor:
    return Cursor(page=1)


def test_a_model_that_can_be_iterated_is_recorded_by_its_fields(db):
    conn, got = db.connect(), []

    @workflow("import", max_attempts=1)
    def run_import(job: SyncJob) -> None:
        got.append(job.step("open", open_cursor).page)

    run_import.enqueue(conn)
    drain(conn)

    assert got == [1]
