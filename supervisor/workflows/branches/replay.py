"""Handles a stuck replay: all branches are idle, but none has called the next recorded step.

    a branch that is about to finish may lead to the step            let it finish
    the step is a running `asyncio.timeout` of inferred replay       hold the job
    the step only ordered events, or was cancelled                   skip it
    the handler had acted on an error that is about to be retried    deliver the error again
    an older step has to run first                                   run that step
    the step has an item, or an earlier step was compensated         run other items or the repeated steps first
    anything else: the replay has diverged                           fail the job

Always true: no other new step starts here.

`wanted` is that next recorded step, and *loose* calls have not been matched to any step. `conductor.hand` delivers an
outcome to the handler. In a step, `place` and `seen` are sequence numbers: of its start, and of that delivery.

Elsewhere: a run that has caught up (progress.py).
"""

import re
from urllib.parse import unquote

from supervisor.workflows.branches.conductor import Conductor
from supervisor.workflows.branches.progress import start_work
from supervisor.workflows.branches.tree import lineages_of
from supervisor.workflows.journal import adopted
from supervisor.workflows.journal.call import CANCELLED, READ_IN_STEP, VALIDATOR_HINT, Call, Unsure
from supervisor.workflows.journal.journal import Entry
from supervisor.workflows.journal.origin import Origin

BUSY_S = 600.0
"""How long a stuck replay waits for a busy branch, which may be blocked on a lock held by a later branch."""


async def advance(conductor: Conductor) -> bool:
    """Perform the next action of a run that has no outcome to deliver. Return False if there is none."""
    if (wanted := conductor.journal.wanted) is None:
        return await start_work(conductor)
    return await _catch_up(conductor, wanted)


async def _catch_up(conductor: Conductor, wanted: Entry) -> bool:
    """Try to lead a stuck replay to *wanted*. Return False if the branches need more time. Raises Unsure."""
    if not conductor.rest.all_rest() and conductor.rest.quiet_s < BUSY_S:
        return False
    if await _end_branches(conductor, "" if wanted.had_effect else wanted.origin.branch):
        return True
    if adopted.is_running_timeout(wanted.step):
        raise Unsure(
            wanted.step,
            "the job waits under a timeout of asyncio, which would never fire. Write "
            "`async with job.timeout(seconds):` instead, which keeps the deadline",
        )
    if not wanted.had_effect:
        conductor.journal.pass_over()
        return True
    if (acted := await _explain(conductor, wanted)) is not None:
        return acted
    call = next(iter(conductor.pending.loose), None)
    missed = _missed(wanted, call)
    is_model_request = call is not None and call.is_agent_call and call.fails_cleanly
    validator_hint = VALIDATOR_HINT if is_model_request != wanted.is_model_call else ""
    if call is not None and call.is_agent_call:
        raise Unsure(
            wanted.step,
            f"{missed}. If you changed the agent, its tools or the workflow, use `job.version` to keep the "
            f"old code for older jobs. Otherwise the workflow or a hook of the agent is not deterministic"
            f"{validator_hint}",
        )
    if call is None and conductor.closing:
        raise Unsure(
            wanted.step,
            f"{missed}, because it returned. {READ_IN_STEP}. If you changed the code, raise its `version`, "
            "and keep the step under `if job.version < 2:`",
        )
    rename_hint = ", or pass `formerly=` to a renamed step" if call is not None and call.family != wanted.name else ""
    raise Unsure(
        wanted.step,
        f"{missed}. If you changed the code, raise its `version` and put new steps, items and branches "
        f"under `if job.version >= 2:`{rename_hint}. Otherwise the code is not "
        f"deterministic: put I/O in steps, and get the time and random values from `job`{validator_hint}",
    )


def _missed(wanted: Entry, call: Call | None) -> str:
    divergence = "the replay did not reach it" if call is None else f"the code now calls {call.name!r}"
    if call is not None and call.family == wanted.name:  # items may be encrypted, so errors must not show them
        if wanted.item is not None:
            divergence += " for another item"
        elif call.lineage.name != wanted.origin.branch:
            divergence += f" in {_format_branch(call.lineage.name)} instead of {_format_branch(wanted.origin.branch)}"
    return f"the job recorded this step next, but {divergence}"


async def _end_branches(conductor: Conductor, under: str) -> bool:
    """Let the branches below the name *under* finish, if their end is unsequenced or sequenced later."""

    def is_branch_event_below(call: Call) -> bool:
        return not call.is_action and under in lineages_of(call.branch.lineage.name)

    if branch_ends := list(filter(is_branch_event_below, conductor.pending.ended)):
        conductor.pending.ended = [call for call in conductor.pending.ended if not is_branch_event_below(call)]
        return await conductor.order(branch_ends)
    call = next(filter(is_branch_event_below, conductor.journal.queued_branch_ends()), None)
    return call is not None and await conductor.hand(call)


async def _explain(conductor: Conductor, wanted: Entry) -> bool | None:
    """Try each action that may lead the handler to *wanted*. Return None if nothing is left to try."""
    pending = conductor.pending
    if (failed := _acted_on(conductor, wanted)) is not None:
        return await _fail_again(conductor, failed)
    ended, pending.ended = pending.ended, []
    if await conductor.order(ended):
        return True
    unfinished = [*pending.ready, *conductor.running, *conductor.waits.paused]
    if any(not call.waits and call.stored.place < wanted.step.place for call in unfinished):
        return await start_work(conductor, new=False)
    if wanted.step.seen == CANCELLED:
        conductor.journal.pass_over()
        return True
    if wanted.item is not None or wanted.is_out_of_turn:
        return await _advance_independent_calls(conductor, wanted)
    return None


def _acted_on(conductor: Conductor, wanted: Entry) -> Call | None:
    """Return the first call due for a retry whose error the handler may have answered by calling *wanted*."""
    failed = conductor.pending.retry_candidates
    if wanted.item is not None or wanted.is_out_of_turn:
        failed = [call for call in failed if (call.stored.seen or 0) < wanted.step.place]
    if wanted.item is not None:
        failed = [call for call in failed if not _is_other_item_of_loop(call, wanted)]
    return min(failed, key=lambda call: call.stored.seen or 0, default=None)


def _acted_on_after_its_pool(conductor: Conductor) -> Call | None:
    """Return the first call due for a retry whose error a later step outside its pool may have answered.

    Under `limit=`, the steps of other items come first and wait for the call's slot, so they hide that answer.
    """
    later = [entry for entry in conductor.journal.to_come() if entry.had_effect and not entry.is_out_of_turn]
    failed = (
        call
        for call in conductor.pending.retry_candidates
        if (seen := call.stored.seen)
        and any(seen < entry.step.place and _is_outside_pool(call, entry) for entry in later)
    )
    return min(failed, key=lambda call: call.stored.seen or 0, default=None)


async def _fail_again(conductor: Conductor, failed: Call) -> bool:
    """Deliver the recorded error of *failed* instead of retrying it."""
    conductor.pending.retry_candidates.remove(failed)
    failed.handled = True
    failed.step = failed.stored._replace(again=None)
    conductor.notes.add(failed)
    return await conductor.hand(failed)


async def _advance_independent_calls(conductor: Conductor, wanted: Entry) -> bool | None:
    """Advance the calls that need not wait for *wanted*. Return None if there are none."""
    pending, journal = conductor.pending, conductor.journal
    if (due := journal.next_due(any_=True)) is not None:
        return await conductor.hand(due)
    if wanted.is_out_of_turn:
        return await start_work(conductor)
    if (failed := _acted_on_after_its_pool(conductor)) is not None:
        return await _fail_again(conductor, failed)
    loose = pending.loose if _may_lack_items(conductor, wanted) else []
    for call in [entry for entry in loose if entry.item is not None and not journal.has_uncalled_steps_for(entry.item)]:
        conductor.number(call)
        pending.loose.remove(call)
        pending.ready.append(call)
    in_progress = [
        *pending.ready,
        *pending.retry_candidates,
        *conductor.running,
        *conductor.waits.paused,
        *conductor.waits.open,
    ]
    return await start_work(conductor, new=False) if any(call.item is not None for call in in_progress) else None


def _may_lack_items(conductor: Conductor, wanted: Entry) -> bool:
    """Return whether earlier runs may have stopped inside the loop of *wanted*: no itemless step follows it."""
    ancestors = set(lineages_of(wanted.origin.branch))
    later_entries = (entry for entry in conductor.journal.to_come() if entry.had_effect and not entry.is_out_of_turn)
    return not any(entry.item is None and entry.origin.branch in ancestors for entry in later_entries)


def _is_other_item_of_loop(call: Call, entry: Entry) -> bool:
    """Return whether both are for different items of one loop or pool. A parent can handle errors under any item."""
    if call.item is None or str(call.item) == entry.item:
        return False
    branch = Origin.of(call.stored).branch
    return branch == entry.origin.branch or _are_of_one_pool(branch, entry.origin.branch)


def _is_outside_pool(call: Call, entry: Entry) -> bool:
    """Return whether *entry* is neither in or below the branch of *call*, nor in another branch of its pool."""
    branch = Origin.of(call.stored).branch
    return not (f"{entry.origin.branch}/".startswith(f"{branch}/") or _are_of_one_pool(branch, entry.origin.branch))


def _are_of_one_pool(branch: str, other_branch: str) -> bool:
    """Return whether the two branches are, or descend from, siblings that were spawned under the same name."""
    for part, other in zip(branch.split("/"), other_branch.split("/"), strict=False):
        if part != other:
            return re.split("[~#]", part)[0] == re.split("[~#]", other)[0]
    return False


def _format_branch(branch: str) -> str:
    """Format the name of *branch* for a message, without the digests of items."""
    return f"branch {unquote(re.sub('~[0-9a-f]+', '', branch[1:]))!r}" if branch else "the handler"
