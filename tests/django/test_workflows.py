"""Everyday Django code works in the steps of a workflow, and gets a warning outside of them."""

from decimal import Decimal
from typing import TypedDict

import pytest
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.db import models, transaction
from django.template import Context, Engine
from django.utils import timezone
from django.utils.functional import lazystr

import supervisor.django.handlers  # noqa: F401  # as a worker does
from supervisor import AsyncJob, NewJob, SyncJob, workflow
from supervisor.core.model.handler import _registry
from supervisor.django import job_atomic, task
from supervisor.django.discovery import _declare_late
from supervisor.errors import InvalidHandler, WorkflowWarning
from supervisor.testing import assert_enqueued, drain, run_job, survives

pytestmark = pytest.mark.filterwarnings("error::supervisor.errors.WorkflowWarning")


class Size(models.TextChoices):
    SMALL = "s"


@task
def double(number: int) -> int:
    return 2 * number


def add_group(job: SyncJob, name: str) -> int:
    with job_atomic(job):
        return Group.objects.create(name=name).pk


def count_groups() -> int:
    return Group.objects.count()


@pytest.fixture
def play(site):
    """A function that runs a workflow to its end, and returns the last run."""
    before = set(_registry)

    def play(function):
        workflow(f"workflows.{function.__name__}")(function).enqueue(site)
        return drain(site, ahead=3600)[-1]

    yield play
    for kind in set(_registry) - before:
        del _registry[kind]
    _declare_late.cache_clear()


def test_results_of_everyday_code_are_converted(play):
    def page() -> str:
        return Engine().from_string("<{{ name }}>").render(Context({"name": "a"}))

    def texts() -> list[str]:
        return [Size.SMALL, lazystr("lazy")]

    def names() -> list[str]:
        return Group.objects.values_list("name", flat=True)

    def pairs() -> list[tuple[str, str]]:
        return Group.objects.values_list("name", "name")

    def total() -> Decimal:
        return Group.objects.filter(name="none").aggregate(total=models.Sum("pk"))["total"] or 0

    got = []

    def flow(job: SyncJob) -> None:
        job.step("add", add_group, job, "staff")
        got.append([job.step(one.__name__, one) for one in (page, texts, names, pairs, total)])
        job.sleep("replay", 60)

    with transaction.atomic():
        assert play(flow).status == "done"
    assert repr(got) == repr([["<a>", ["s", "lazy"], ["staff"], [("staff", "staff")], Decimal(0)]] * 2)
    assert type(got[0][0]) is str


def test_a_task_is_enqueued_by_a_step_or_run_as_a_child_job(play):
    got = []

    def flow(job: SyncJob) -> None:
        got.append(job.step("start", double.enqueue, 1))
        got.append(job.gather("wait", [double.new_job(2), double.new_job(number=3)]))

    with transaction.atomic():
        assert play(flow).status == "done"
        assert got == [got[0], got[0], [4, 6]]
        assert double.get_result(got[0]).return_value == 2


def test_a_task_that_is_enqueued_in_job_atomic_is_enqueued_once_wherever_the_worker_dies(site, play):
    def start(job: SyncJob) -> None:
        with job_atomic(job):
            double.enqueue(1)

    @workflow("workflows.once")  # `play` removes it from the registry
    def flow(job: SyncJob) -> None:
        job.step("start", start, job)

    with transaction.atomic():
        assert survives(site, flow)


def test_a_task_as_the_function_of_a_step_gets_advice(site, play):
    def flow(job: SyncJob) -> None:
        job.step("start", double, 1)

    with transaction.atomic():
        assert "calls task.enqueue(...) inside job_atomic(job)" in str(play(flow).error)


def test_rows_with_a_decimal_are_restored_as_tuples_or_typed_dicts(play):
    class Row(TypedDict):
        name: str
        total: Decimal

    groups = Group.objects.annotate(total=models.Value(Decimal("1.50")))

    def dicts() -> list[Row]:
        return groups.values("name", "total")

    def tuples() -> list[tuple[str, Decimal]]:
        return groups.values_list("name", "total")

    got = []

    def flow(job: SyncJob) -> None:
        job.step("add", add_group, job, "staff")
        got.append((job.step("dicts", dicts), job.step("tuples", tuples)))
        job.sleep("replay", 60)

    with transaction.atomic():
        assert play(flow).status == "done"
    assert got == [([{"name": "staff", "total": Decimal("1.50")}], [("staff", Decimal("1.50"))])] * 2


def test_the_advice_for_an_awaited_query_works(play):
    async def wrong(job: AsyncJob) -> None:
        await Group.objects.aget(name="staff")

    async def find() -> int:
        return (await Group.objects.aget(name="staff")).pk

    async def right(job: AsyncJob) -> None:
        await job.step("name", find)

    with transaction.atomic():
        Group.objects.create(name="staff")
        assert play(right).status == "done"
        with pytest.raises(InvalidHandler, match="aget again: call it in a function that returns plain data"):
            play(wrong)


def test_the_orm_is_reported_only_outside_a_step(play):
    def wrong(job: SyncJob) -> None:
        Group.objects.exists()

    async def right(job: AsyncJob) -> None:
        await job.step("add", sync_to_async(add_group), job, "staff")
        await job.sleep("replay", 60)
        assert await job.step("count", sync_to_async(count_groups)) == 1

    with transaction.atomic():
        assert play(right).status == "done"
        with pytest.warns(WorkflowWarning, match="uses the database outside a step") as caught:
            assert play(wrong).status == "done"
    assert [(one.filename, one.lineno) for one in caught] == [(__file__, wrong.__code__.co_firstlineno)]


def test_the_clock_gets_a_warning(play):
    def wrong(job: SyncJob) -> None:
        timezone.localdate()

    def right(job: SyncJob) -> None:
        timezone.localtime(job.now())

    with transaction.atomic():
        assert play(right).status == "done"
        with pytest.warns(WorkflowWarning, match=r"timezone.localdate\(\) differs in each replay: use job.now"):
            assert play(wrong).status == "done"


def test_parallel_steps_do_not_escape_from_the_transaction_of_a_test(play):
    def add(name: str) -> None:
        Group.objects.create(name=name)

    def flow(job: SyncJob) -> None:
        job.wait_all([job.spawn("add", job.step, name, add, name, item=name) for name in "ab"])

    def same_flow(job: SyncJob) -> None:
        flow(job)

    with pytest.raises(RuntimeError, match="Use TransactionTestCase"), transaction.atomic():
        play(flow)
    assert count_groups() == 0
    assert play(same_flow).status == "done"
    assert count_groups() == 2


def test_a_task_is_refused_outside_a_step_and_a_query_gets_a_warning(site, play):
    def direct(job: SyncJob) -> None:
        double.enqueue(1)

    def send() -> None:
        double.enqueue(1)

    def eager(job: SyncJob) -> None:
        count_groups()
        send()

    with transaction.atomic():
        with pytest.warns(WorkflowWarning, match="auth_group") as caught:
            ran = play(eager)
        assert ("called outside a step" in ran.error, len(caught)) == (True, 1)
        assert_enqueued(site, double, count=0)
        with pytest.raises(InvalidHandler, match=r"each replay would call double\.enqueue again"):
            play(direct)


def test_job_atomic_inside_atomic_fails_in_a_test_as_on_a_worker(play):
    def nested(job: SyncJob) -> None:
        job.step("add", transaction.atomic(add_group), job, "staff")

    with transaction.atomic():
        assert "job_atomic cannot be nested" in play(nested).error


def test_assert_enqueued_finds_a_task_by_the_names_of_its_parameters(site, play):
    double.enqueue(7)
    double.enqueue(number=7)
    for named in (double, double.using(priority=1), double.module_path):
        assert_enqueued(site, named, {"number": 7}, count=2)
        assert_enqueued(site, named, {"args": [7]}, count=1)
        assert_enqueued(site, named, {"number": 8}, count=0)
    with pytest.raises(TypeError, match="'numbr' is not a parameter"):
        assert_enqueued(site, double, {"numbr": 7}, count=0)


def test_survives_takes_a_task(site, play):
    with transaction.atomic():
        assert survives(site, double, number=7)
        with pytest.raises(AssertionError, match="no handler"):
            survives(site, NewJob("misspelled"))


def test_a_task_with_the_payload_of_a_handler_is_shown_its_form(site, play):
    assert 'Move number into "kwargs"' in run_job(NewJob(double.module_path, {"number": 7})).error


def test_a_task_knows_the_step_that_enqueued_it(site, play):
    def flow(job: SyncJob) -> None:
        job.step("start", double.enqueue, 1)

    with transaction.atomic():
        task_id = play(flow).id
        with site.cursor() as cursor:
            cursor.execute("select job_id, parent, name from supervisor.cause")
            assert cursor.fetchall() == [(task_id, task_id - 1, "start")]
