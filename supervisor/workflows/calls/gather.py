"""Validates the child jobs of `job.gather`, and encodes and decodes their results.

    check --> Store.gather --the jobs finish--> Store.gathered --> outcome --> the step's value
    the step's value, in this run and in replays --> inline_results --> decode_results --> the results, or JobsFailed

The step's value has one of these forms:

    [[kind, result], ...]                       done
    {"apart": [[id, kind], ...]}                done, with more than 16 MiB of results. They stay in the children's
                                                rows while the step exists, and `inline_results` reads them in each run
    {"failed": [FailedJob, ...], "total": n,    failed. `results` has one of the other two forms, for the children that
     "places": [index, ...], "results": ...}    succeeded. Releases before 0.8.0 recorded only the first two keys

Always true: a result is what the child's handler returned. An unknown result is a failure, never None. All validation
happens before any child is enqueued, so `outcome` never fails.

Elsewhere: enqueueing the children and reading their outcomes (workflows/worker/child_job_store.py); how a job stores
its result (service/worker/state/run.py).
"""

import json
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any, Final

from pydantic_core import from_json, to_json

from supervisor.core.model.codec import Unstorable
from supervisor.core.model.handler import Handler, registry
from supervisor.core.model.new_job import NewJob
from supervisor.core.model.return_values import ReturnCodec, returns_nothing
from supervisor.core.model.steps import MAX_CHILD_JOBS, MAX_CHILD_RESULTS_BYTES, PARENT_HEADER
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.suggestions import retry_preview_command
from supervisor.errors import ChildJobFailed, FailedJob, InvalidJob, InvalidStep, JobsFailed
from supervisor.workflows.host import HostedRun, Store
lazy from supervisor.core.model import unset_fields
lazy from supervisor.workflows.queries.gathering import GatheredJob
lazy from supervisor.workflows.queries.steps import StoredStep

_STORED_APART_PREFIX: Final = '{"apart":'
_MAX_TOTAL_ERROR_CHARS: Final = 2 * 1024 * 1024
"""The errors of failed jobs share this many characters in the step's value."""
_TRUNCATION_MARK: Final = "\n[... cut]"
_NO_RESULT: Final = (
    "the child job is done, but has left no result. Either it was enqueued or started without result_for before it "
    "was gathered, or its handler did not return after job.transaction()"
)

log = get_logger("worker")


def check(run: HostedRun, name: str, jobs: Sequence[NewJob]) -> None:
    """Run the checks that need no database. Raises InvalidStep."""
    if any(not isinstance(job, NewJob) for job in jobs):
        raise InvalidStep(run.job.kind, name, "gather takes jobs that are not enqueued yet: handler.new_job(...)")
    if len(jobs) > MAX_CHILD_JOBS:
        raise InvalidStep(
            run.job.kind,
            name,
            f"it has {len(jobs)} child jobs, but the limit is {MAX_CHILD_JOBS}. "
            "Split them over several job.gather calls",
        )
    handlers = registry()
    for kind in {job.kind for job in jobs} & handlers.keys():
        try:
            result_codec(handlers[kind]).check_defined()
        except Unstorable as error:
            raise InvalidStep(run.job.kind, name, f"the results of {kind!r} cannot be stored: {error}") from error


def with_parent_header(run: HostedRun, name: str, jobs: Sequence[NewJob]) -> list[NewJob]:
    """Return *jobs* with the header that makes them keep their results for *run*. Raises InvalidStep."""
    try:
        return [job.with_header(PARENT_HEADER, str(run.job.id)) for job in jobs]
    except InvalidJob as error:
        reason = (
            f"the headers of a child job leave no room for {PARENT_HEADER!r}: with that header, their JSON "
            f"{error.reason}"
        )
        raise InvalidStep(run.job.kind, name, reason) from None


def same_kind(kind: str, other_kind: str) -> bool:
    """Return whether both kinds refer to the same handler."""
    handlers = registry()
    return kind == other_kind or (kind in handlers and handlers[kind] is handlers.get(other_kind))


def outcome(jobs: Sequence[NewJob], children: Sequence[GatheredJob]) -> tuple[str, str]:
    """Return the state ("done" or "failed") and the value of a step whose child *jobs* have all finished."""
    # The handler's code may have changed since it enqueued them. So *jobs* only fills in kinds that are not on record.
    requested_kinds = [job.kind for job in jobs] if len(jobs) == len(children) else [""] * len(children)
    children = [_with_kind(child, child.kind or kind) for child, kind in zip(children, requested_kinds, strict=True)]
    if failed := _failed_children(children):
        places = [place for place, job in enumerate(children) if _has_result(job)]
        head = to_json({"failed": failed, "total": len(children), "places": places}).decode()
        return "failed", f'{head[:-1]},"results":{_encode_step_value([children[place] for place in places])}}}'
    return "done", _encode_step_value(children)


def notes_of(children: Sequence[GatheredJob]) -> dict[str, Any]:
    """The notes of the unset fields in the results of *children*, by their positions."""
    return {str(place): unset_fields.read(child.unset) for place, child in enumerate(children) if child.unset}


def _encode_step_value(children: Sequence[GatheredJob]) -> str:
    if sum(len(child.value or "") for child in children) <= MAX_CHILD_RESULTS_BYTES:
        text = _results_json(children)
        if len(text.encode()) <= MAX_CHILD_RESULTS_BYTES:
            return text
    return f"{_STORED_APART_PREFIX}{json.dumps([(child.id, child.kind) for child in children])}}}"


async def inline_results(store: Store, run: HostedRun, name: str, number: int, text: str) -> str:
    """Return the recorded value *text* with the results inlined. Usually they already are, and no query is needed.

    Raises:
        InvalidStep: A child's result was deleted.
    """
    if not text.startswith("{"):
        return text
    stored = json.loads(text)
    if "apart" not in (results := stored.get("results", stored)):
        return text
    rows = await store.gathered(run, name, number, [job_id for job_id, _ in results["apart"]])
    children = [_with_kind(job, kind) for job, (_, kind) in zip(rows, results["apart"], strict=True)]
    if "failed" in stored:
        succeeded = {place: job for place, job in zip(stored["places"], children, strict=True) if _has_result(job)}
        return json.dumps(
            stored | {"places": [*succeeded], "results": json.loads(_results_json([*succeeded.values()]))}
        )
    if failed := _failed_children(children):
        label = name if number == 1 else f"{name}#{number}"
        raise InvalidStep(
            run.job.kind,
            name,
            f"the result of child job {failed[0].id} was deleted. To recover, {_rerun_advice(run, label)}",
        )
    return _results_json(children)


def decode_results(
    run: HostedRun, name: str, step: StoredStep, text: str, handlers: Mapping[str, Handler[...]]
) -> list[Any]:
    """Decode the *text* from `inline_results`. Each result gets the return type of its handler in *handlers*, if any.

    Raises:
        JobsFailed: The step has failed.
        InvalidStep: A result no longer fits the return annotation of its handler.
    """
    stored, notes = from_json(text), (step.identity or {}).get("unset") or {}
    if step.state == "failed":
        failure = JobsFailed(name, [FailedJob(*fields) for fields in stored["failed"]], stored["total"])
        for place, (kind, result) in zip(stored.get("places", ()), stored.get("results", ()), strict=True):
            try:
                failure.results[place] = _decode_result(kind, result, notes.get(str(place)), handlers)
            except Unstorable as error:  # the workflow may not need it
                log.warning("result.changed", kind=kind, reason=str(error), did="passes the result as plain JSON")
                failure.results[place] = result
        raise failure
    if not isinstance(stored, list):
        raise InvalidStep(
            run.job.kind, name, f"its recorded value is not a list of results. To recover, {_rerun_advice(run, name)}"
        )
    try:
        return [
            _decode_result(kind, result, notes.get(str(place)), handlers) for place, (kind, result) in enumerate(stored)
        ]
    except Unstorable as error:
        reason = f"{error}. Change the type back, or {_rerun_advice(run, name)}"
        raise InvalidStep(run.job.kind, name, reason) from error


def results_with_errors(failure: JobsFailed) -> list[Any] | None:
    """The outcome of each child job of a failed gather, in order. None if some results are no longer known."""
    if len(failure.results) + len(failure.failed) != failure.total:
        return None
    errors = [ChildJobFailed(failure.step, [child], failure.total) for child in reversed(failure.failed)]
    for error in errors:
        error.results = failure.results
        error.__cause__ = failure  # if the workflow raises it, a retry waits for the gather again
    return [failure.results[place] if place in failure.results else errors.pop() for place in range(failure.total)]


def _decode_result(kind: str, result: object, note: Any, handlers: Mapping[str, Handler[...]]) -> Any:
    return (
        result_codec(handlers[kind]).decode(to_json(result).decode(), note, is_own=True) if kind in handlers else result
    )


def _has_result(job: GatheredJob) -> bool:
    return job.status == "done" and job.value is not None


def _with_kind(job: GatheredJob, kind: str) -> GatheredJob:
    """Return *job* with its *kind* set. If its handler only returns None, a missing result counts as None."""
    if job.status == "done" and job.value is None:
        handler = registry().get(kind)
        if handler is not None and returns_nothing(handler.fn, per_batch_item=handler.batch is not None):
            return job._replace(kind=kind, value="null")
    if job.lossless_result_json is not None and kind in registry():
        # Without the return type, the workflow gets the public JSON.
        return job._replace(kind=kind, value=job.lossless_result_json)
    return job._replace(kind=kind)


def _failed_children(children: Sequence[GatheredJob]) -> list[FailedJob]:
    failed = [job for job in children if not _has_result(job)]
    max_chars = _MAX_TOTAL_ERROR_CHARS // max(len(failed), 1)
    return [
        FailedJob(child.id, child.kind or "", "gone", "result", _NO_RESULT)
        if child.status == "done"
        else FailedJob(
            child.id,
            child.kind or "",
            child.status or "gone",
            child.reason,
            child.error and _truncate(child.error, max_chars),
        )
        for child in failed
    ]


def _truncate(error: str, max_chars: int) -> str:
    """Truncate *error* to *max_chars* characters. The start is kept, because handlers read the first line."""
    return (
        error
        if len(error) <= max_chars
        else error[: max(0, max_chars - len(_TRUNCATION_MARK))] + _TRUNCATION_MARK[:max_chars]
    )


def _results_json(children: Sequence[GatheredJob]) -> str:
    return "[" + ",".join(f"[{json.dumps(child.kind)},{child.value}]" for child in children) + "]"


def _rerun_advice(run: HostedRun, name: str) -> str:
    return (
        "run all of the step's child jobs again, with new idempotency keys. Preview that with: "
        f"{retry_preview_command(run.job.id, name)}"
    )


@lru_cache(1024)
def result_codec(handler: Handler[...]) -> ReturnCodec:
    """The codec for the result of one job of *handler*. Raises Unstorable."""
    return ReturnCodec(handler.fn, per_batch_item=handler.batch is not None)
