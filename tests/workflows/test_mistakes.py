"""Mistakes in the source of a workflow fail its tests and `supervisor check`, and similar right code passes."""

import asyncio
import json
import uuid
from datetime import UTC, datetime
from functools import partial

import pytest

from supervisor import AsyncJob, Job, SyncJob, enqueue, handler, workflow
from supervisor.core.runtime import exit_codes
from supervisor.errors import InvalidHandler
from supervisor.service.inline.mistakes import mistakes_in
from supervisor.testing import run
from supervisor.tools.preflight.findings import Findings, Incompatibility
from tests.support.cli import cli  # noqa: F401
from tests.support.service import ROOT
from tests.workflows.stage import stage  # noqa: F401

# ruff: noqa: F811 - the fixtures


async def mail(address: str = "ann", timeout: float = 5) -> str:
    return f"{uuid.uuid4()} {datetime.now(UTC)}"


async def mail_in_step(job: AsyncJob) -> None:
    await job.step("mail", mail)


async def recall(sent: str) -> None: ...


def discount(cart: dict) -> None:
    cart["total"] -= 10


def with_key(job: Job) -> str:
    return job.step_key("payment")


async def calls_directly(job: AsyncJob):
    await mail("ann")


async def spawns_an_effect(job: AsyncJob):
    await job.spawn("mail", mail, "ann")


async def draws_an_id(job: AsyncJob):
    await job.step("mail", mail, str(uuid.uuid4()), item=1)


async def reads_the_clock(job: AsyncJob):
    await job.step("mail", mail, str(datetime.now(UTC)))


async def loses_a_keyword(job: AsyncJob):
    await job.step("mail", mail, "ann", timeout=60)


async def changes_an_argument(job: AsyncJob):
    cart = {"total": 100}
    await job.step("discount", discount, cart)
    await job.step("mail", mail, str(cart))


async def fills_a_list(job: AsyncJob):
    sent = []

    async def send_all() -> None:
        sent.append(await mail())

    await job.step("mail", send_all)
    await job.step("recall", recall, str(sent))


async def assigns_a_variable(job: AsyncJob):
    sent = ""

    async def send_one(address: str) -> None:
        nonlocal sent
        sent = await mail(address)

    for address in ("ann", "bob"):
        await job.step("recall", recall, sent)
        await job.step("mail", partial(send_one, address))


def enqueues_directly(job: SyncJob):
    enqueue(None, "mail")


async def names_another_key(job: AsyncJob):
    await job.step("charge", with_key, job)


async def compensates_twice(job: AsyncJob):
    sent = await job.step("mail", mail)
    try:
        await job.wait_for("read", timeout=60)
    except TimeoutError:
        await job.step("recall", recall, sent)
        raise


async def counts_one_signal(job: AsyncJob, poll: int = 7):
    return [await job.wait_for(f"vote:{poll}") for _ in range(3)]


async def is_right(job: AsyncJob):
    async def in_step() -> str:
        own = []
        own.append(await mail(str(uuid.uuid4())))
        return own[0]

    cart = {}

    async def fill() -> dict:
        cart["total"] = 100
        return cart

    cart = await job.step("fill", fill)
    if job.version < len(cart):
        enqueue(None, "mail")
    await mail_in_step(job)
    await asyncio.sleep(0)
    branch = job.spawn("mail", mail_in_step, job)
    await branch.result()
    await job.step("inner", in_step)
    await job.step("mail", mail, "ann", 5, timeout=60)
    await job.step("mail", partial(mail, timeout=5), timeout=60)
    await job.step("discount", discount, {"total": 100})
    await job.step("payment", with_key, job)
    await job.step("recall", recall, str(await job.now()))
    for turn in range(0):
        await job.wait_for(f"vote:{turn}")
        await job.wait_for("read", timeout=60)


@pytest.mark.parametrize(
    ("function", "said"),
    [
        (calls_directly, 'write `await job.step("name", mail, ...)`'),
        (spawns_an_effect, "spawn a function that calls it in job.step"),
        (draws_an_id, "uuid.uuid4() differs in each replay"),
        (reads_the_clock, "datetime.now() differs in each replay"),
        (loses_a_keyword, "`timeout=` is for the step"),
        (loses_a_keyword, "does not receive it. To pass it to your function, write `functools.partial("),
        (changes_an_argument, "a replay would miss how discount changes 'cart'"),
        (fills_a_list, "a replay would miss how send_all changes 'sent'"),
        (assigns_a_variable, "a replay would miss how send_one changes 'sent'"),
        (enqueues_directly, "each replay would call enqueue again"),
        (names_another_key, "`job.step_key` names 'payment', but no step"),
        (counts_one_signal, "only the first signal of a name counts"),
        (compensates_twice, "recall is in `compensate` too"),
    ],
)
def test_a_mistake_fails_the_test_of_a_workflow_but_not_of_a_handler(stage, function, said):
    compensate = {"mail": recall} if function is compensates_twice else None
    with pytest.raises(InvalidHandler) as refusal:
        run(workflow("mistaken", compensate=compensate)(function))
    assert said in str(refusal.value)
    assert mistakes_in(handler("tolerated")(function)) == []


def test_right_code_passes(stage):
    assert run(workflow("right", compensate={"mail": recall})(is_right)).status == "done"


def test_the_check_reports_a_compensation_that_matches_no_step(cli, tmp_path):
    (tmp_path / "shop.py").write_text(
        "from supervisor import SyncJob, workflow\n"
        "def refund(payment: int) -> None: ...\n"
        "@workflow('pay', compensate={'chrage': refund})\n"
        "def pay(job: SyncJob) -> None: job.step('charge', int)\n"
    )
    ran = cli("check", "--handlers", "shop", "--json", PYTHONPATH=f"{ROOT}:{tmp_path}")
    assert ran.code == exit_codes.PROBLEMS, ran
    [found] = json.loads(ran.out)["findings"]
    assert "`compensate` names 'chrage', but no step" in found["detail"]


def test_the_check_warns_of_djangos_clock_and_still_passes(cli, tmp_path):
    (tmp_path / "shop.py").write_text(
        "from django.utils.timezone import now\n"
        "from supervisor import SyncJob, workflow\n"
        "@workflow('pay')\n"
        "def pay(job: SyncJob) -> None: job.step('charge', str, now())\n"
    )
    ran = cli("check", "--handlers", "shop", "--json", "--fail-on", "warning", PYTHONPATH=f"{ROOT}:{tmp_path}")
    assert ran.code == exit_codes.OK, ran
    [found] = json.loads(ran.out)["findings"]
    assert "shop.py:4: now() differs in each replay" in found["detail"]


def test_the_note_on_a_skipped_step_names_both_causes():
    findings = Findings()
    findings.add("jobs", "order", Incompatibility("skipped", "'pay'"), [1])
    [found] = findings.groups
    assert found.level == "note"
    assert "read that in a step" in found.remedy
    assert "removed the step on purpose" in found.remedy


def test_replays_that_differ_only_in_ids_are_one_finding():
    findings = Findings()
    for job, name in enumerate(["approval:7", "approval:ann@example.org", "approval:a1b2", "packed:7"]):
        findings.add("jobs", "order", Incompatibility("order", f"the job recorded {name!r} next: retry {job}"), [job])
    assert sorted(group.count for group in findings.groups) == [1, 3]
