"""The step API for inferred replay. Any task or thread may call it, and missing items are inferred.

Elsewhere: the calls themselves (calls/steps.py).
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from supervisor import compatibility
from supervisor.durable.branches.conductor import Conductor
from supervisor.durable.branches.progress import AT_ONCE
from supervisor.durable.branches.tree import Branch, upwards
from supervisor.durable.calls.steps import WorkerSteps
from supervisor.durable.calls.transaction import Writes
from supervisor.durable.host import Host
from supervisor.durable.inferred import branch_tasks, branch_threads, transaction_block
from supervisor.durable.inferred.branch_tasks import MessageTask
from supervisor.durable.inferred.digests import digest_of
from supervisor.durable.inferred.error_texts import from_text
from supervisor.durable.inferred.failure_steps import is_failure_step, may_be_in_except_block
from supervisor.durable.inferred.items import digest_of_item
from supervisor.durable.inferred.local_classes import variables_in
from supervisor.durable.inferred.marks import STRANGER
from supervisor.durable.inferred.series import WorkerSeries, asking
from supervisor.durable.inferred.transaction_block import TransactionBlock
from supervisor.durable.inferred.tree import WatchedTree, errors_being_handled
from supervisor.durable.inferred.watch import watch
from supervisor.durable.journal.call import UNSTORABLE, Call, Procedure
from supervisor.durable.values import stored_errors
from supervisor.durable.values.stored_classes import callers_variables
from supervisor.errors import InvalidStep
from supervisor.features.follow_ups.model import uses_later_option
from supervisor.model.items import Item
from supervisor.model.job_options import Seconds, check_timeout
from supervisor.model.options import MAX_TIMEOUT_S
from supervisor.runtime.causes import drop_tracebacks
from supervisor.runtime.log import get_logger

_IN_STEP: Final = "transaction_in_step"


class InferredSteps(WorkerSteps):
    """The steps of one run that is not strict."""

    _tree: WatchedTree
    _watched_late = _missed_timeouts = False
    _last_call: Call | None = None

    def __init__(self, conductor: Conductor, host: Host) -> None:
        super().__init__(conductor, host)
        handler = self.run.handler
        if handler is not None and handler.steps is None:
            self._is_unexpected = not (self._tree.watched and handler.expects_steps)
        self._strangers: dict[object, Branch] = {}
        self._in_background: list[tuple[Call, MessageTask]] = []  # messages for tasks that nothing waited for
        self._in_error_handling: list[tuple[Call, BaseException]] = []

    def transaction(self, name: str, timeout: Seconds | None = None, item: Item | None = None) -> TransactionBlock:
        """A block whose writes commit together with the step."""
        if not transaction_block.patch.on:
            super().transaction(name)
        limit_s = None if timeout is None else self._checked(name, check_timeout, "timeout", timeout, MAX_TIMEOUT_S)
        return TransactionBlock(self, self.new_call(name, "transaction", item=item), limit_s)

    def series(self, *, for_parent: bool) -> WorkerSeries:
        """Start a series for the current branch or, with *for_parent*, for the branch that called the library."""
        return WorkerSeries(self, self._branch("agent"), for_parent=for_parent)

    def _call_of(
        self, branch: Branch, name: str, kind: str, args: tuple[Any, ...], function: Any, item: int | str | None
    ) -> Call:
        series = asking.get()
        call = super()._call_of(branch if series is None else series.branch, name, kind, args, function, item)
        self._last_call, self.run.ended_in_step = call, False
        if self.conductor.failed and self._tree.has_branched and call.is_action:
            self._in_error_handling += [(call, error) for error in errors_being_handled(branch)]
        if self._missed_timeouts and (call.waits or self.run.job.token > 1):
            self.conductor.leave(AT_ONCE)  # the job is replayed anyway, and the next run sees them
        if series is not None:
            series.adopt(call, branch)
        elif not args and function is None and kind not in ("jobs", "branch"):
            call.digest = digest_of_item(self.run.job.id, self._tree.package)
        return call

    def calls_in_error_handling(self) -> list[tuple[Call, BaseException]]:
        """Return them, including the calls of branches that such a block has started."""
        if (handler := self.run.handler) is None:
            return []
        return [(call, error) for call, error in self._in_error_handling if is_failure_step(handler.written, call.name)]

    def may_be_in_except_block(self, call: Call) -> bool:
        """Look for its name in the handler's source."""
        return self.run.handler is not None and may_be_in_except_block(self.run.handler.written, call.name)

    def forget_values(self) -> None:
        """Also drop the tracebacks of the exceptions that were being handled."""
        super().forget_values()
        for _, error in self._in_error_handling:
            drop_tracebacks(error)

    def _check_keys_above(self, branch: Branch, name: str, item: int | str | None) -> None:
        """Allow it: applications written for earlier releases may pass a key to a task."""

    def commits_early(self, call: Call) -> bool:
        """Commit early for older applications, which may read the writes on another connection or close theirs."""
        if call.kind != "step":
            return False
        if not compatibility.keeps(_IN_STEP, self.run.job.kind):
            if self._may_be_of_0_3():
                reason = f"the transaction in step {call.label!r} commits when the step returns, not after its block"
                compatibility.warn_of_change(_IN_STEP, self.run.job.kind, reason)
            return False
        if isinstance(call.this_try, Writes):
            call.this_try.after += (self._block_has_committed,)
        return True

    def _may_be_of_0_3(self) -> bool:
        return self.run.handler is not None and not uses_later_option(self.run.handler)

    def _block_has_committed(self) -> None:
        """In release 0.3.0 this commit finished the job, so no failure before the next call may make it dead."""
        self.run.ended_in_step = compatibility.comes_from_before_0_4() and self._may_be_of_0_3()

    def _digest(self, args: tuple[Any, ...], function: Any, key: str | None) -> str:
        return digest_of(self.run.job.id, args, function, key)

    def _expect_steps(self) -> None:
        tree, handler = self._tree, self.run.handler
        if handler is not None and not handler.expects_steps and tree.watched and handler.steps is None:
            handler.expects_steps = True
        if not tree.watched and tree.in_handler and handler is not None and handler.steps is None:
            # The handler has no Job parameter, but got a Job anyway, as from middleware. Watch it from now on.
            self._watched_late = tree.watched = handler.expects_steps = True
            self._missed_timeouts = handler.is_async
            watch(tree.loop)
            if handler.is_async:
                get_logger("worker").warning(
                    "steps.undeclared",
                    kind=handler.kind,
                    reason="the handler uses steps but has no Job parameter, so this run has missed its asyncio "
                    "timeouts. If one fires, the job cannot be replayed",
                    remedy="add steps=True to its @handler",
                )

    def _stranger(self, name: str, key: object) -> Branch:
        tree = self._tree
        patch = (branch_threads if isinstance(key, int) else branch_tasks).patch
        if not (patch.on or patch.broken):  # only the user's switch makes it an error
            return super()._stranger(name, key)
        if self._watched_late:  # the next run notices it
            self.conductor.leave(AT_ONCE)
        if key not in self._strangers:  # it was not started in a way that the patches notice
            self._strangers[key] = stranger = tree.spawn(tree.root, STRANGER)
            stranger.is_stranger = True
            del tree.others[stranger]
        return self._strangers[key]

    def _cancelled(self, call: Call) -> None:
        """Allow it: inferred replay reproduces the cancellation."""

    def _wake_timers(self, call: Call) -> None:
        dormant = self._tree.dormant
        if not call.in_series and self.is_on_loop():
            for timer in [one for one in dormant if one.branch in upwards(call.receiver)]:
                dormant.pop(timer)()

    def explained(self, error: BaseException, *, by_handler: bool) -> BaseException:
        """Explain *error* if a skipped block caused it."""
        call = self._last_call
        if isinstance(error, InvalidStep) and call is not None and _has_only_committed(call):
            self._block_has_committed()
        if self.skipped_block is not None and transaction_block.misses_block(error):
            return transaction_block.lost_variable(self, error)
        return super().explained(error, by_handler=by_handler)

    def error_of(self, call: Call) -> BaseException:
        """Return the exception of the failed *call*. The handler may have defined its class during this run."""
        step, refuse = call.stored, partial(self.refuse, call.label)
        outer = callers_variables.set(variables_in)
        try:
            if call.error is None and step.value is not None:
                call.error = stored_errors.decode(step.value, refuse, from_text, handler_module=self._handler_module)
            elif call.error is None:
                call.error = from_text(step.last_error or "", refuse)
            return call.error
        finally:
            callers_variables.reset(outer)

    def _wait(self, call: Call) -> Procedure:
        value = yield from super()._wait(call)
        if (receiver := call.receiver) and isinstance(receiver.task, MessageTask) and not receiver.is_awaited:
            self._in_background.append((call, receiver.task))
        return value

    def unnoticed_messages(self) -> list[Call]:
        """Return the messages that tasks received, but that the handler never collected."""
        return [*super().unnoticed_messages(), *(call for call, task in self._in_background if not task.noticed)]


def _has_only_committed(call: Call) -> bool:
    """Return whether a block in the step *call* committed, but its run ended before the function returned.

    A step whose result could not be stored has the same mark. It is recognized by its stored error, or by the fact that
    this run called its function.
    """
    step = call.step
    if step is None or (step.state, step.again) != ("begun", "answer"):
        return False
    return not call.taken_up and not (step.last_error or "").startswith(UNSTORABLE)
