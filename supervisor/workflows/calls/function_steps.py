"""Implements `job.step`: checks its options, and makes the call that step.py runs."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NoReturn

from supervisor.core.model.backoff import Backoff, BackoffFunction
from supervisor.core.model.changes import PLAIN_DATA_HINT
from supervisor.core.model.codec import Unstorable
from supervisor.core.model.items import Item
from supervisor.core.model.job_options import MAX_DELAY_S, Seconds, check_int, check_seconds, check_timeout
from supervisor.core.model.new_job import MAX_ATTEMPTS_LIMIT
from supervisor.core.model.options import MAX_TIMEOUT_S
from supervisor.errors import StepTimeout
from supervisor.workflows.calls.caller import StepCaller
from supervisor.workflows.calls.step import StepFunction
from supervisor.workflows.journal.arguments import digest_of_data
from supervisor.workflows.journal.call import Call
from supervisor.workflows.values.forms import advice_for_uncallable, form_of
from supervisor.workflows.values.mocks import wrap_mock


class FunctionSteps(StepCaller):
    """The part of the step API that runs a function."""

    _compensated_steps: frozenset[str] = frozenset()

    def step(
        self,
        name: str,
        function: Callable[..., Any],
        args: tuple[Any, ...],
        find: Callable[..., Any] | None,
        attempts: int,
        backoff: Backoff | BackoffFunction | None,
        find_after: Seconds,
        timeout: Seconds | None,
        item: Item | None = None,
        *,
        kind: str = "step",
        prepare: Callable[[Call], Callable[[], Awaitable[None]]] | None = None,
    ) -> Any:
        """Run *function* once, or return its recorded outcome. *prepare* returns `StepFunction.before_attempts`."""
        if not callable(function):
            self.refuse(name, advice_for_uncallable(function, name))
        if type(attempts) is not int or attempts != 1:
            self._checked(name, check_int, "attempts", attempts, 1, MAX_ATTEMPTS_LIMIT)
        try:
            mocked = self.host.steps.in_test and wrap_mock(function, name, in_workflow=self.in_workflow)
            step_function, codec = mocked or (function, form_of(function, self._forms))
        except Unstorable as error:
            self.refuse(name, f"{error}. {PLAIN_DATA_HINT}")
        limit_s = None if timeout is None else self._checked(name, check_timeout, "timeout", timeout, MAX_TIMEOUT_S)
        call = self.new_call(name, kind, args, function, item)
        handler = self.run.handler
        has_failure_handler = handler is not None and handler.when_dead is not None
        if handler is not None and handler.compensations:
            call.compensation = next(filter(None, map(handler.compensations.get, self._keys.names_of(name))), None)
            if call.compensation is not None:
                self._compensated_steps |= {name}
        if self.in_workflow and isinstance(function, partial):
            call.bound_args = function.args, function.keywords
            call.bound_args_digest = digest_of_data(self.run.job.id, call.bound_args, call.key)
        call.records_start = find is not None or (has_failure_handler and kind == "step")
        if find is not None:
            call.find_after = self._checked(name, check_seconds, "find_after", find_after, MAX_DELAY_S, allow_zero=True)
        if limit_s == 0:  # only a recorded or found result counts
            step_function = partial(_time_out, call)
            attempts = 1
            limit_s = None
        before_attempts = None if prepare is None else prepare(call)
        return StepFunction(
            self, call, codec, step_function, args, find, attempts, backoff, limit_s, before_attempts
        ).execute()


def _time_out(call: Call, *args: object) -> NoReturn:
    raise StepTimeout(call.label, 0.0)
