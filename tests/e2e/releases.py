"""Two releases of an application. Each edit is a kind of its own, which starts from one of the handlers of BEFORE.

An effect is a line in a file. Each job waits for the signal "go" when the new release comes.
"""

# ruff: noqa: E501 - an edit has one line
from typing import NamedTuple

HEAD = """
import asyncio, json, os
from dataclasses import dataclass
from datetime import date
from pydantic import BaseModel
from supervisor import Backoff, Job, handler

def did(job, what):
    with open(os.environ["EFFECTS"], "a") as file:
        file.write(json.dumps([job.id, what]) + "\\n")
    return what

class Payment(BaseModel):
    id: str
    cents: int

def pay(job) -> Payment:
    return Payment(id=did(job, "charge"), cents=5)

def book(conn, job) -> None:
    conn.execute("select 1")
    did(job, "book")

@handler("part")
def part(n: int) -> int:
    return n
"""

BEFORE = {
    "line": """
@handler("KIND", max_attempts=1)
async def KIND(job: Job, order: int, note: str = ""):
    await job.step("reserve", did, job, "reserve")
    paid = await job.step("charge", pay, job)
    cents = paid.cents
    await job.wait_for("go")
    await job.step("ship", did, job, "ship")
""",
    "plain": """
@handler("KIND", max_attempts=1)
def KIND(job: Job, order: int, note: str = ""):
    for item in range(2):
        job.step("pick", did, job, f"pick {item}")
    job.sleep("settle", 0)
    job.step_transaction("book", book, job)
    job.wait_for("go")
    job.step("ship", did, job, "ship")
""",
    "branches": """
@handler("KIND", max_attempts=1)
async def KIND(job: Job, order: int, note: str = ""):
    async def one(name):
        await job.step("tell", did, job, f"tell {name}")
        await job.wait_for("go")
    parts = await job.gather("parts", [part.new_job(n) for n in (1, 2)])
    await job.wait_all([job.spawn("one", one, name, item=name) for name in ("a", "b")])
    await job.step("ship", did, job, "ship")
""",
}
EFFECTS = {
    "line": ["charge", "reserve", "ship"],
    "plain": ["book", "pick 0", "pick 1", "ship"],
    "branches": ["ship", "tell a", "tell b"],
}


class Edit(NamedTuple):
    """*check* is what the check has to find; None if the edit is harmless. With *only*, it breaks just that order."""

    check: str | None
    of: str
    old: str
    new: str
    only: int | None = None


RESERVE, CHARGE = '    await job.step("reserve", did, job, "reserve")\n', '"charge", pay, job'
FRAUD = 'await job.step("fraud", did, job, "fraud")\n'
ARGUMENTS = 'order: int, note: str = ""'


def typed(annotation, head=""):
    """Lets the step "charge" have another type."""
    return "    paid = await job.step(" + CHARGE, (
        f"{head}    def again(job): ...\n    again.__annotations__['return'] = {annotation}\n"
        '    paid = await job.step("charge", again, job'
    )


EDITS = {
    # ---- breaking
    "kind_renamed": Edit("kind", "line", '"KIND"', '"KIND.v2"'),
    "handler_removed": Edit("kind", "plain", '@handler("KIND", max_attempts=1)\n', ""),
    "parameter_added": Edit("payload", "line", ARGUMENTS, "order: int, shop: str"),
    "parameter_renamed": Edit("payload", "line", ARGUMENTS, 'order_id: int, note: str = ""'),
    "parameter_removed": Edit("payload", "line", ARGUMENTS, "order: int"),
    "parameter_retyped": Edit("payload", "plain", "order: int", "order: date"),
    "value_retyped": Edit("step", "line", *typed("int")),
    "field_added": Edit("step", "line", *typed("New", "    class New(Payment):\n        currency: str\n")),
    "step_becomes_a_sleep": Edit("step", "line", 'step("reserve", did, job, "reserve")', 'sleep("reserve", 0)'),
    "loop_reversed": Edit("step", "plain", "in range(2)", "in (1, 0)"),
    "gather_grown": Edit("step", "branches", "(1, 2)", "(1, 2, 3)"),
    "step_renamed": Edit("step", "line", CHARGE, '"pay", pay, job'),
    "first_step_renamed": Edit("step", "line", 'step("reserve"', 'step("hold"'),
    "transaction_renamed": Edit("step", "plain", 'transaction("book"', 'transaction("enter"'),
    "renamed_in_a_branch": Edit("step", "branches", 'step("tell"', 'step("notify"'),
    "signal_renamed": Edit("step", "line", '"go"', '"approved"'),
    "step_put_before": Edit("step", "line", RESERVE, f"{RESERVE}    {FRAUD}"),
    "put_before_for_some": Edit("step", "line", RESERVE, f"{RESERVE}    if order == 2:\n        {FRAUD}", only=2),
    "loop_grown": Edit("step", "plain", "range(2)", "range(3)"),
    "step_arguments_changed": Edit("step", "line", 'job, "reserve")', 'job, "other")'),
    "stored_step_removed": Edit("step", "line", RESERVE, ""),
    "sleep_removed": Edit("step", "plain", '    job.sleep("settle", 0)\n', ""),
    "attribute_renamed": Edit("error", "line", "paid.cents", "paid.amount"),
    # ---- harmless
    "unchanged": Edit(None, "line", "", ""),
    "unchanged_plain": Edit(None, "plain", "", ""),
    "kind_with_alias": Edit(None, "line", '"KIND"', '"KIND.v2", aliases=["KIND"]'),
    "options_changed": Edit(None, "branches", "max_attempts=1", "max_attempts=3, timeout=60, priority=1"),
    "parameter_with_default": Edit(None, "line", ARGUMENTS, f'{ARGUMENTS}, shop: str = "eu"'),
    "parameter_widened": Edit(None, "line", "order: int", "order: int | str"),
    "field_with_default": Edit(None, "line", *typed("New", "    class New(Payment):\n        currency: str = ''\n")),
    "value_as_dataclass": Edit(None, "line", *typed("New", "    @dataclass\n    class New:\n        id: str\n        cents: int\n")),
    "code_between_steps": Edit(None, "line", "paid.cents", "await asyncio.sleep(0.01, paid.cents * 2)"),
    "step_options_changed": Edit(None, "line", CHARGE, f"{CHARGE}, attempts=3, timeout=9, find=pay"),
    "step_with_former_name": Edit(None, "line", CHARGE, '"pay", pay, job, formerly="charge"'),
    "loop_with_former_names": Edit(None, "plain", '"pick", did, job, f"pick {item}"', '"take", did, job, f"pick {item}", formerly=["get", "pick"]'),
    "transaction_with_former_name": Edit(None, "plain", '"book", book, job', '"enter", book, job, formerly="book"'),
    "gather_with_former_name": Edit(None, "branches", 'gather("parts", [part.new_job(n) for n in (1, 2)]', 'gather("all", [part.new_job(n) for n in (1, 2)], formerly="parts"'),
    "later_step_renamed": Edit(None, "branches", 'step("ship"', 'step("send"'),
    "put_before_for_new_jobs": Edit(None, "line", RESERVE, f"{RESERVE}    if job.created_at.year > 3000:\n        {FRAUD}"),
    "step_function_replaced": Edit(None, "line", '"reserve", did,', '"reserve", lambda job, what: did(job, what),'),
    "step_put_after": Edit(None, "plain", 'wait_for("go")\n', 'wait_for("go")\n    job.step("note", int)\n'),
    "removed_for_new_jobs": Edit(None, "line", RESERVE, f"    if job.created_at.year < 3000:\n    {RESERVE}"),
    "branches_swapped": Edit(None, "branches", '("a", "b")', '("b", "a")'),
}  # fmt: skip


def source(*, edited, edits=EDITS):
    """The module of one release."""
    handlers = []
    for kind, edit in edits.items():
        assert edit.old in BEFORE[edit.of], kind
        text = BEFORE[edit.of].replace(edit.old, edit.new, 1) if edited else BEFORE[edit.of]
        handlers.append(text.replace("KIND", kind))
    return HEAD + "".join(handlers)
