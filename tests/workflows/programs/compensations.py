"""The compensations of a program, the operator who answers for its interrupted steps, and the check of both.

The steps and transactions of such a program are named a, b or c. Those named a and b have compensations.
"""

import re
from collections import Counter, defaultdict
from itertools import pairwise

from supervisor import Job
from supervisor.core.model.steps import current_step
from tests.workflows.programs.world import World, ledger_of, mix

REVERSED = "reversal of "
_INSERT = "insert into program_effect values (%s, %s, 0)"


def reverse_plain(job: Job, value: int, trial: str) -> None:
    if (label := _reverse_call(job, trial, value)) is not None:
        with job.transaction() as conn:
            conn.execute(_INSERT, [trial, REVERSED + label])


async def reverse_if_any(job: Job, value: int | None, trial: str) -> None:
    """For an unfinished step, it asks the provider."""
    value = value or _value_of(trial, current_step().removeprefix("undo "))
    if value is not None and (label := _reverse_call(job, trial, value)) is not None:
        async with job.transaction() as conn:
            await conn.execute(_INSERT, [trial, REVERSED + label])


COMPENSATE = {
    f"{kind} {name}": function
    for kind in ("step", "transaction", "again")
    for name, function in (("a", reverse_plain), ("b", reverse_if_any))
}


def _reverse_call(job, trial, value):
    """Reverse the effect that returned *value*. If it is a write to the database, return its label instead."""
    ledger = ledger_of(trial)
    effect = next(
        one for one in ledger.events() if one.what in ("call", "write") and mix(one.label, one.value) == value
    )
    World(job, ledger, {"trial": trial}).reverse(effect.label, job.step_key())
    return effect.label if effect.what == "write" else None


def _value_of(trial, step):
    """What the provider has answered to *step*. None if it has had no effect."""
    events = ledger_of(trial).events()
    labels = {one.label for one in events if one.what == "in" and one.value == step}
    return next((mix(one.label, one.value) for one in events if one.what == "call" and one.label in labels), None)


def answer_to(trial, error):
    """The step and the value with which an operator answers a compensation job that is in doubt."""
    [step] = re.findall(r"InDoubt: step '([^']+)'", error.splitlines()[0])
    return f"result of {step}", _value_of(trial, step) or False


def findings(job, compensation):
    """What is wrong with the compensations of *job*, whose compensation job has the status *compensation*."""
    rows = Counter(label for label, _ in job.rows)
    steps = {label: events[-1].value.partition("#")[0] for label, events in job.of("in").items()}
    effects = {*job.of("call"), *rows}
    due = {label for label in effects if steps.get(label) in COMPENSATE and job.status != "done"}
    if compensation != (None if job.status == "done" else "done"):
        yield f"the job is {job.status}, and its compensation job is {compensation}"
    reversals, owners = job.of("reverse"), {}
    for label in sorted(due | {*reversals}):
        keys = {one.key for one in reversals.get(label, ())}
        times = rows[REVERSED + label] if label in rows else len(keys)
        if times != (label in due):
            yield f"{label} was compensated {times} times"
        if any(owners.setdefault(key, label) != label for key in keys):
            yield f"{label} was compensated under the key of another step"
    places, branches = {}, defaultdict(list)
    for place, one in enumerate(job.events):
        if one.what == "reverse":
            places.setdefault(one.label, place)
    for label in dict.fromkeys(one.label for one in job.events if one.what == "saw"):
        if label in places:
            branches[label.partition(":")[0]].append(label)
    for labels in branches.values():
        yield from (f"{one} was compensated before {two}" for one, two in pairwise(labels) if places[one] < places[two])
