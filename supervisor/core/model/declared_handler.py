"""The `Handler` class: a decorated function with its validated options, signature and schedules.

Always true: an invalid option raises InvalidHandler when the handler is declared, not when a job runs.

Elsewhere: the decorator and the registry (handler.py); enqueueing (bound_handler.py); parameters (signature.py).
"""

from __future__ import annotations

import functools
import inspect
import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from typing import (
    Any,
    Final,
    Literal,
)

lazy from pydantic import BaseModel

from supervisor.core.features.cron.intervals import check_jitter
from supervisor.core.features.cron.pitfalls import warn_of_schedule
from supervisor.core.features.needs.model import Needs
from supervisor.core.model.annotations import inspect_signature
from supervisor.core.model.backoff import Backoff, BackoffFunction
from supervisor.core.model.batch import check_batch_by, signature_of
from supervisor.core.model.bound_handler import BoundHandler
from supervisor.core.model.cron import Cron, CronEntry, check_missed
from supervisor.core.model.ended import Ended
from supervisor.core.model.hooks import StartHook, hooks
from supervisor.core.model.isolation import check_isolation, check_min_processes
from supervisor.core.model.job import Job
from supervisor.core.model.job_options import check_int, check_seconds
from supervisor.core.model.keys import (
    Arguments,
    fill_keys,
    key_templates,
    template_arguments,
    texts_of,
    warn_if_template,
    with_paths,
)
from supervisor.core.model.options import (
    OPTION_DEFAULTS,
    OPTIONS,
    EnqueueOptions,
    check_extra_options,
    check_option_values,
    merge_handler_and_job_options,
)
from supervisor.core.model.parameters import item_fields_of, parameters_of
from supervisor.core.model.payload import JsonText, NotedJson, check_key, check_name, check_text
from supervisor.core.model.retry_on import RetryOn, check_retry_on
from supervisor.core.model.return_values import (
    DEFAULT_MAX_BYTES,
    MAX_RESULT_BYTES,
    MAX_RESULT_RETENTION_S,
    ResultEncoder,
)
from supervisor.core.model.signature import Signature
from supervisor.core.model.sources import may_call_steps
from supervisor.core.model.steps import COMPENSATION_SUFFIX, HANDLER_MARK, UNSET_HEADER, WORKFLOW_MARK
from supervisor.core.model.task_rules import TaskRules
from supervisor.core.runtime.advice import warn
from supervisor.errors import InvalidHandler, InvalidJob, InvalidSchedule, InvalidStep
lazy from supervisor.core.model import unset_fields
lazy from supervisor.core.model.compensation import Compensation

_MAX_KILL_AFTER_S: Final = 3600.0
_DEFAULT_KILL_AFTER_S: Final = 5.0
_MAX_ENTRIES: Final = 100
_MAX_ENTRY_BYTES: Final = 16 * 1024  # of a payload, which is read each time the schedule is checked
_FORBIDDEN_IN_FAILURE_HANDLER: Final = {
    "unique_key": "another job could hold the key",
    "start_within": "it could expire",
    "ordering_key": "it could be blocked by the job that is waiting for it",
}


class Handler[**P](BoundHandler[P]):
    """A function that is registered to run jobs. `@handler` and `@workflow` return one.

    Use its `enqueue` method to enqueue a job. Calling the handler itself runs the function directly, without the queue.

    Attributes:
        kind: The name that is stored in each of its jobs. If you change it, add the old name to `aliases`.
        fn: The decorated function.
        written: The function that you wrote. This is `fn`, unless `fn` is a wrapper around a framework's task.
        is_async: Whether the function is `async def`. A synchronous handler runs in a thread.
        timeout: The seconds after which a run is asked to stop, or `None` for no timeout.
        progress_timeout: The seconds without a call to `job.progress()` after which a run is asked to stop, or `None`.
        kill_after: The seconds that a run has to stop before its worker is killed. If the handler does not set this,
            the attribute shows the default value of the supervisor's setting.
        own_kill_after: Like `kill_after`, but `None` if the handler does not set it.
        backoff: A `Backoff`, a function of the attempt number, or `None` to use the supervisor's setting.
        retry_on: The backoff for each exception class. A value of `None` means that the job is not retried.
        model: The pydantic model of the payload.
        module: The name of the module that declares the handler.
        cron: The handler's schedules.
        entries: The schedules in their stored form.
        returns: How the return value is stored, or `None` if it is not stored.
        more: The declared keys and limits, in their stored form.
        arguments: The arguments that placeholders in keys can refer to.
        batch: The maximum number of jobs per call, or `None` if this is not a batch handler.
        batch_by: The headers that must be equal for jobs to share a batch, or `None` for the default rule.
        needs: The external dependencies of its jobs.
        rehearse: Whether the handler may connect to other systems during a dry run.
        when_dead: The failure handler that runs when a job is dead or cancelled.
        on_failure: The failure handler that is notified when a job is dead.
        alert: The stored form of `on_failure`.
        expects_steps: Whether the declaration indicates that the function may run steps.
        task_rules: The rules that workers apply to a Celery task, or `None` for other handlers.
        is_workflow: Whether it was declared with `@workflow`.
        keep_payload: The value that was passed to `@workflow`, or `None` to use the supervisor's setting.
        keeps_arguments: Whether the history keeps the payload even without that setting, as for a Django task.
        pass_on_priority: Whether child jobs and the compensation get the priority of the workflow's job.
        compensations: The functions in `compensate`, by step name.
        aliases, queue, priority, max_attempts, max_crashes, unique_key, version, steps, main_thread: The values
            that were passed to the decorator.
        isolated: Whether each run gets a process of its own, or `"reuse"` if later runs use that process too.
        min_processes: How many processes a supervisor keeps ready for this isolated handler, or `None`.
        max_processes: How many processes a supervisor may have for this isolated handler, or `None`.
        max_memory_mb: By how many MiB an isolated run may grow, or `None` for no limit.
    """

    kind: str
    fn: Callable[..., Any]
    written: Callable[..., Any]
    module: str
    is_async: bool
    aliases: tuple[str, ...]
    queue: str
    priority: int
    max_attempts: int
    max_crashes: int
    timeout: float | None
    progress_timeout: float | None
    kill_after: float
    own_kill_after: float | None
    backoff: Backoff | BackoffFunction | None
    retry_on: RetryOn
    unique_key: str | None
    more: Mapping[str, Any]
    signature: Signature
    arguments: Arguments
    returns: ResultEncoder | None
    cron: tuple[Cron, ...]
    entries: tuple[CronEntry, ...]
    batch: int | None
    batch_by: tuple[str, ...] | None
    needs: Needs
    rehearse: bool
    when_dead: Handler[...] | None
    follow_up: dict[str, Any] | None
    on_failure: Handler[...] | None
    alert: dict[str, Any] | None
    version: int | None
    steps: bool | None
    expects_steps: bool
    main_thread: bool
    isolated: bool | Literal["reuse"]
    min_processes: int | None
    max_processes: int | None
    max_memory_mb: int | None
    task_rules: TaskRules | None = None
    is_workflow = False
    pass_on_priority = False
    keep_payload: bool | None = None
    keeps_arguments: bool = False
    compensations: Mapping[str, Compensation] = {}
    _is_saga = False
    _compensate_after_s: float | None = None

    def __init__(
        self,
        kind: str,
        fn: Callable[..., Any],
        *,
        queue: str,
        priority: int,
        max_attempts: int,
        max_crashes: int,
        timeout: timedelta | float | None,
        kill_after: timedelta | float | None,
        backoff: Backoff | BackoffFunction | None,
        aliases: Iterable[str],
        unique_key: str | None,
        more: Mapping[str, Any],
        cron: Sequence[Cron],
        result_for: timedelta | float | None = None,
        max_result_bytes: int = DEFAULT_MAX_BYTES,
        retry_on: RetryOn | None = None,
        batch: int | None = None,
        batch_by: str | Iterable[str] | None = None,
        needs: str | Iterable[str] | None = None,
        rehearse: bool = False,
        when_dead: Handler[...] | None = None,
        on_failure: Handler[...] | None = None,
        version: int | None = None,
        steps: bool | None = None,
        main_thread: bool = False,
        progress_timeout: timedelta | float | None = None,
        isolated: bool | Literal["reuse"] = False,
        max_processes: int | None = None,
        max_memory_mb: int | None = None,
        min_processes: int | None = None,
    ) -> None:
        super().__init__(self, EnqueueOptions())
        self.fn = self.written = fn
        self.module = fn.__module__
        self.is_async = inspect.iscoroutinefunction(fn)
        functools.update_wrapper(self, fn)
        if isinstance(aliases, str):
            raise InvalidHandler(kind, "aliases must be several names, as in aliases=('old.name',), not one string")
        try:
            self.kind = check_name("kind", kind)
            self.aliases = tuple(dict.fromkeys(check_name("aliases", alias) for alias in aliases if alias != kind))
            # Strip the marker types of OPTION_DEFAULTS: a handler's options count as explicitly set, even the defaults.
            self.queue = str(_check_option("queue", queue))
            self.priority = int(_check_option("priority", priority))
            self._has_priority = priority is not OPTION_DEFAULTS["priority"]
            self.max_attempts = int(_check_option("max_attempts", max_attempts))
            self.max_crashes = int(_check_option("max_crashes", max_crashes))
            self.timeout = None if timeout is None else _check_option("timeout", timeout)
            self.progress_timeout = (
                None if progress_timeout is None else _check_option("progress_timeout", progress_timeout)
            )
            self.own_kill_after = (
                None
                if kill_after is None
                else check_seconds("kill_after", kill_after, _MAX_KILL_AFTER_S, allow_zero=True)
            )
            self.kill_after = _DEFAULT_KILL_AFTER_S if self.own_kill_after is None else self.own_kill_after
            self.unique_key = None if unique_key is None else check_key("unique_key", unique_key)
            self.version = None if version is None else check_int("version", version, 1, 2**31 - 1)
            self.max_memory_mb = None if max_memory_mb is None else check_int("max_memory_mb", max_memory_mb, 1, 10**9)
            self.min_processes = None if min_processes is None else check_int("min_processes", min_processes, 0, 1024)
            self.max_processes = None if max_processes is None else check_int("max_processes", max_processes, 1, 1024)
            self.more = check_option_values(more)
            # A key requires its limits. Limits without a key are allowed, because each job may supply the key.
            job_options = merge_handler_and_job_options(self.more, {"unique_key": unique_key})
            del job_options["unique_key"]
            check_extra_options(job_options, unique_key)
        except InvalidJob as error:
            raise InvalidHandler(str(kind), f"{error.field}: {error.reason}") from None
        if backoff is not None and not isinstance(backoff, Backoff) and not callable(backoff):
            raise InvalidHandler(kind, f"backoff must be a Backoff or a function, not {type(backoff).__name__}")
        self.backoff = backoff
        try:
            self.retry_on = check_retry_on({} if retry_on is None else retry_on)
        except ValueError as error:
            raise InvalidHandler(kind, str(error)) from None
        self.batch = batch
        self.batch_by = check_batch_by(kind, batch, batch_by)
        if batch is None and "batch_window" in self.more:
            raise InvalidHandler(kind, "batch_window needs batch: say how many jobs a call may have, as in batch=100")
        self.rehearse = rehearse
        self._set_when_dead(when_dead)
        self.on_failure = on_failure
        self.alert = None if on_failure is None else _stored_form(kind, "on_failure", on_failure)
        self.signature = signature_of(kind, fn, batch)
        if not isinstance(steps, bool | None):
            raise InvalidHandler(kind, f"steps must be True or False, not {steps!r}")
        if main_thread and self.is_async:
            raise InvalidHandler(kind, "main_thread is for synchronous handlers: an async def runs on the event loop")
        check_isolation(kind, isolated, max_memory_mb, max_processes)
        check_min_processes(kind, isolated, min_processes, max_processes)
        self.isolated = isolated
        self.steps = steps
        self.main_thread = bool(main_thread)
        self.expects_steps = batch is None and (self.signature.job_parameter is not None if steps is None else steps)
        self.arguments = self.signature.arguments
        self._declared_key_templates = key_templates({"unique_key": unique_key, **self.more})
        try:
            self.needs = Needs(needs, self.signature.defaults, self.signature.by_name, self.arguments_for)
            self._template_arguments = template_arguments(
                self._declared_key_templates, self.arguments_for(texts_of(self._declared_key_templates))
            )
        except InvalidJob as error:
            raise InvalidHandler(kind, f"{error.field}: {error.reason}") from None
        warn_if_template("queue", self.queue, self.arguments)
        self.returns = _returns(kind, fn, result_for, max_result_bytes, each=batch is not None)
        self.cron = tuple(cron)
        self.entries = self._cron_entries(cron, job_options)
        self._warn_of_pitfalls(needs)

    def arguments_for(self, templates: Sequence[str]) -> Arguments:
        """The arguments that fill in *templates*, with the attributes that these name. Internal."""
        if "." not in "".join(templates):
            return self.arguments
        return with_paths(templates, self.arguments, self.signature.payload_schema)

    def _warn_of_pitfalls(self, needs: object) -> None:
        if "," in self.queue:
            warn(f"handler {self.kind!r}: queue={self.queue!r} is one name. A job belongs to one queue")
        if isinstance(needs, str) and "," in needs:
            warn(f"handler {self.kind!r}: needs={needs!r} is one name. For several, give a list")
        for entry, schedule in zip(self.entries, self.cron, strict=True):
            warn_of_schedule(entry.name, schedule._typed, schedule.expression, schedule.tz)
            if reason := self.signature.refusal(json.loads(entry.payload)):
                warn(f"schedule {entry.name!r}: its jobs cannot run: {reason}. Pass the task's arguments in payload=")

    def _set_when_dead(self, when_dead: Handler[...] | None) -> None:
        self.when_dead = when_dead
        self.follow_up = None if when_dead is None else _stored_form(self.kind, "when_dead", when_dead)

    def _cron_entries(self, cron: Sequence[Cron], options: Mapping[str, Any]) -> tuple[CronEntry, ...]:
        """Convert *cron* to its stored form, validating names and payloads against this handler."""
        if len(cron) > _MAX_ENTRIES:
            raise InvalidHandler(self.kind, f"cron: has {len(cron)} schedules, the limit is {_MAX_ENTRIES}")
        entries: dict[str, CronEntry] = {}
        for schedule in cron:
            try:
                if schedule.name is None and len(cron) > 1:
                    raise InvalidSchedule("name", "is required if a handler has several schedules: Cron(..., name=...)")
                name = self.kind if schedule.name is None else f"{self.kind}:{check_name('name', schedule.name, 100)}"
                if name in entries:
                    raise InvalidSchedule("name", f"two schedules are named {schedule.name!r}")
                payload = self.signature.encode(schedule.payload or {})
                check_text("payload", payload, max_bytes=_MAX_ENTRY_BYTES)
                keys = fill_keys(self._declared_key_templates, payload, self._template_arguments)
            except InvalidSchedule as error:
                raise InvalidHandler(self.kind, f"{error.field}: {error.reason}") from None
            except InvalidJob as error:
                raise InvalidHandler(
                    self.kind, f"schedule {schedule.expression!r}: {error.field}: {error.reason}"
                ) from None
            unique_key = keys.pop("unique_key", self.unique_key)
            if isinstance(payload, NotedJson):  # it is written in the source, so it is no secret
                keys["headers"] = {UNSET_HEADER: unset_fields.as_header(payload.unset, is_secret=False)}
            entries[name] = CronEntry(
                name, self.kind, schedule.expression, schedule.tz, check_missed(schedule.missed), payload,
                self.queue, self.priority, self.max_attempts, self.max_crashes, unique_key,
                json.dumps({**options, **keys}), check_jitter(schedule.jitter),
            )  # fmt: skip
        return tuple(entries.values())

    @property
    def model(self) -> type[BaseModel]:
        """The pydantic model of the payload: its fields are the parameters without the Job."""
        return self.signature.model

    @property
    def settled(self) -> dict[str, str | int]:
        """The handler's value for each option in OPTION_DEFAULTS."""
        return {name: getattr(self, name) for name in OPTION_DEFAULTS}

    @property
    def declared(self) -> dict[str, Any]:
        """The options that apply to jobs enqueued by kind name, in the format of `enqueue_many`, without defaults.
        `arguments` describes the arguments that the key templates use.
        """
        options: dict[str, Any] = {
            name: value for name, value in self.settled.items() if value != OPTION_DEFAULTS[name]
        }
        options |= {"arguments": self._template_arguments} if self._template_arguments else {}
        return options | ({} if self.unique_key is None else {"unique_key": self.unique_key}) | dict(self.more)

    def for_service(self, kill_after_s: float) -> dict[str, Any]:
        """Return the declaration that a supervisor stores in the database: `declared`, and details about running."""
        run_details: dict[str, Any] = {
            "kill_after": kill_after_s if self.own_kill_after is None else self.own_kill_after
        }
        run_details |= {} if self.follow_up is None else {"when_dead": self.follow_up}
        timeouts = [seconds for seconds in (self.timeout, self.progress_timeout) if seconds is not None]
        diagnostics: dict[str, Any] = {"timeout_s": min(timeouts)} if timeouts else {}
        diagnostics |= {} if self.batch is None else {"batch": self.batch}
        diagnostics |= {"item": fields} if (fields := item_fields_of(self.signature)) else {}
        diagnostics |= {"names": [self.kind, *self.aliases]} if self.aliases else {}
        run_details |= {"diagnostics": diagnostics} if diagnostics else {}
        # A batch handler's item is no `parameters` for SQL, because only the item class knows which fields it accepts.
        return (
            self.declared | run_details | ({"parameters": parameters_of(self.signature)} if self.batch is None else {})
        )

    @property
    def place(self) -> str:
        """The function's name, file and line, for use in messages."""
        code = getattr(inspect.unwrap(self.fn), "__code__", None)
        location = f" ({code.co_filename}:{code.co_firstlineno})" if code is not None else ""
        return f"{self.module}.{self.fn.__qualname__}{location}"

    def encode(self, /, *args: P.args, **kwargs: P.kwargs) -> JsonText:
        """Return the JSON payload for these arguments. Raises InvalidJob if an argument is invalid."""
        return self.signature.encode(self.signature.arguments_by_name(args, kwargs))

    def bind(
        self,
        payload_text: str | bytes,
        job: Job | None = None,
        made: Mapping[StartHook[Any], Any] | None = None,
        headers: str = "{}",
    ) -> dict[str, Any]:
        """Decode a payload into keyword arguments for `fn`. *made* has the values of start hooks. Raises
        PayloadInvalid, whose message never quotes a value.
        """
        return self.signature.bind(payload_text, job, made, headers)

    def _can_continue(self, origin: str) -> bool:
        """Return whether it may run a job whose first step has this *origin*, which is empty for release 0.2.0.

        A handler without steps would repeat all effects of a workflow, as after a rollback of the application.
        """
        if self.is_workflow or self.steps or self.kind.endswith(COMPENSATION_SUFFIX):
            return True
        code = origin.split(" ")[2] if origin else ""
        if code.startswith("s") and WORKFLOW_MARK in code:
            return False
        if code.startswith("s") and HANDLER_MARK not in code:  # a workflow or a strict handler, before 0.11
            return self.expects_steps and may_call_steps(self.written, self.signature.job_parameter)
        return self.expects_steps or bool(hooks().around)  # middleware has a Job too

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        """Call the function directly, without enqueuing a job.

        You must pass any arguments that a worker would supply from start hooks.
        """
        jobs = (
            [argument for argument in (*args, *kwargs.values()) if isinstance(argument, Job)]
            if self.compensations
            else []
        )
        if any(job.services is not None and job.kind not in (self.kind, *self.aliases) for job in jobs):
            line = f'job.gather("name", [{self.fn.__name__}.new_job(...)])'
            raise InvalidStep(jobs[0].kind, self.kind, f"a direct call would ignore its `compensate`: write {line}")
        if self.signature.provided:
            passed = inspect_signature(self.fn).bind_partial(*args, **kwargs).arguments
            for name, hook in self.signature.provided.items():
                if name not in passed:
                    reason = f"only a worker fills it, by the start hook {hook.name}"
                    raise TypeError(f"{self.fn.__qualname__}() needs {name}=...: {reason}")
        return self.fn(*args, **kwargs)

    def __repr__(self) -> str:
        return f"<handler {self.kind!r} {self.place}>"


def _check_option(name: str, value: object) -> Any:
    return OPTIONS[name].type.check(name, value)


def _returns(
    kind: str, fn: Callable[..., Any], result_for: object, max_bytes: object, *, each: bool
) -> ResultEncoder | None:
    if result_for is None:
        return None
    try:
        kept_s = check_seconds("result_for", result_for, MAX_RESULT_RETENTION_S)
        limit = check_int("max_result_bytes", max_bytes, 1, MAX_RESULT_BYTES)
    except InvalidJob as error:
        raise InvalidHandler(kind, f"{error.field}: {error.reason}") from None
    return ResultEncoder(kind, fn, retention_s=kept_s, max_bytes=limit, per_batch_item=each)


def _stored_form(kind: str, option: str, failure_handler: Handler[...]) -> dict[str, Any]:
    """Validate *failure_handler* as the *option* of *kind*, and return what SQL needs to enqueue its job."""
    if not isinstance(failure_handler, Handler):
        raise InvalidHandler(kind, f"{option} must be a function with @handler, not {type(failure_handler).__name__}")

    def invalid(reason: str) -> InvalidHandler:
        return InvalidHandler(kind, f"{option}: {failure_handler.kind!r} {reason}")

    signature = failure_handler.signature
    options = {**failure_handler.declared, **failure_handler.settled}
    types = {name: signature.model.model_fields[field].annotation for name, field in signature.fields.items()}
    ended_parameters = [name for name, annotation in types.items() if annotation is Ended]
    if failure_handler.batch is not None:
        raise invalid("is a batch handler: give one that takes a single `ended: Ended`")
    if len(ended_parameters) != 1:
        raise invalid("must have one parameter of the type Ended, as in `def undo(ended: Ended)`")
    [parameter] = ended_parameters
    if missing := sorted(signature.required - {parameter}):
        raise invalid(f"needs {missing[0]!r}, but gets only {parameter!r}: read `{parameter}.payload[{missing[0]!r}]`")
    for name, risk in _FORBIDDEN_IN_FAILURE_HANDLER.items():
        if name in options:
            raise invalid(f"has a {name}, so {risk}: leave that out")
    if options.pop("arguments", None) and (keys := key_templates({**options, "tags": None})):
        raise invalid(
            f"names an argument in its {next(iter(keys))}, which a failure handler cannot fill: use a fixed key"
        )
    return {"parameter": parameter, "job": {**options, "kind": failure_handler.kind, "as_given": True}}
