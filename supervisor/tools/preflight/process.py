"""Checks one share of the jobs against the handlers. A process of its own does this.

    caller.py --what to check--> connect, refuse other connections, import the handlers, refuse changes of files
              <--a line of findings for each page of jobs--

If that import fails, caller.py starts a process that imports first, and then ends and refuses other connections.

Always true: after the import, nothing is changed. The one connection is read-only, and no step is run.

Elsewhere: jobs with steps (replay.py); the refusals (disconnecting.py, tools/rehearsal/).
"""

import asyncio
import gc
import json
import logging
import os
import sys
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from typing import IO, Any, Final, NoReturn

from supervisor.core import adapters
from supervisor.core.db.queries import operator as operator_sql
from supervisor.core.db.queries import preflight as preflight_sql
from supervisor.core.db.queries.preflight import StoredJob
from supervisor.core.model.codec import Unstorable
from supervisor.core.model.finders import find_handler, settings_checks
from supervisor.core.model.handler import registry
from supervisor.core.runtime import encryption, hash_seed, log
from supervisor.core.runtime.platform import has_proc, loops
from supervisor.errors import CannotDecrypt, HandlersFailed, PayloadInvalid, SupervisorError
from supervisor.service.inline.mistakes import mistakes_in, unreadable_types_in, warnings_in
from supervisor.service.inline.risks import risks_in
from supervisor.service.worker.starting.fork_hazards import PreImportSnapshot, describe_hazards
from supervisor.service.worker.starting.handler_import import import_handlers
from supervisor.service.worker.starting.sharing import ForkSafetyCheck, has_celery
from supervisor.tools.preflight.disconnecting import disconnect, kill_subprocesses
from supervisor.tools.preflight.findings import Findings, Incompatibility
from supervisor.tools.preflight.former_names import step_name_conflict_of
from supervisor.tools.preflight.replay import MAX_REPLAY_S, Replay
from supervisor.tools.preflight.signatures import check_signatures
from supervisor.tools.preflight.strictness import keys_in_threads, why_not_strict
from supervisor.tools.rehearsal.file_changes import refuse_file_changes
from supervisor.tools.rehearsal.outside_calls import CannotRefuse, refuse_outside_calls
from supervisor.tools.rehearsal.process import read_only
from supervisor.workflows.calls.gather import result_codec
from supervisor.workflows.journal.adopted import is_adopted
from supervisor.workflows.queries.steps import StoredStep, read_step

_CONCURRENT_REPLAYS: Final = 50
_MISMATCH_RULES: Final = {"fails": "payload", "may_fail": "call", "likely_fails": "changed_call", "waits": "surplus"}


def main() -> None:
    """Read from stdin what to check, and write lines of JSON to stdout."""
    output = os.fdopen(os.dup(1), "w", buffering=1)
    request = json.load(sys.stdin)
    hash_seed.forget()
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # each job would print what it has printed before
    try:
        _check(request, output)
    except HandlersFailed as error:
        _write_message(output, {"import": [error.module, error.traceback_text]})
    except SupervisorError as error:
        _write_message(output, {"problem": str(error)})
    finally:
        output.flush()
    _exit()


def _exit() -> NoReturn:
    if has_proc():
        kill_subprocesses()  # those of the import would keep stderr open, or a port that the next import needs
    os._exit(0)  # threads of handlers that hang must not hold it up


def _check(request: dict[str, Any], output: IO[str]) -> None:
    schema = request["schema"]
    share = preflight_sql.Share(*request["share"])
    encryption.use(request["keys"])
    with operator_sql.connect(
        request["url"], schema, statement_timeout_s=request["statement_timeout_s"], connect_timeout_s=10.0
    ) as conn:
        # Before the import, in which gevent may replace its queue.
        threads = ThreadPoolExecutor(10 * _CONCURRENT_REPLAYS)
        cannot_replay = None
        if request["network"]:
            uses_django = bool(os.environ.get("DJANGO_SETTINGS_MODULE"))
            fork_obstacles = _import(request["handlers"], can_reconnect=True)
            job_conn, _ = read_only(conn, with_django=uses_django)
            try:
                disconnect(keep=[conn.fileno(), adapters.of(job_conn).driver.fileno()])
            except CannotRefuse as error:  # settings and payloads can be checked on any system
                cannot_replay = error
        else:
            job_conn, _ = read_only(conn)
            try:
                refuse_outside_calls()
            except CannotRefuse:
                return  # without an answer, so the caller tries again with the network
            fork_obstacles = _import(request["handlers"], can_reconnect=False)
        _write_message(output, {})  # the import has succeeded
        refuse_file_changes(request["scratch"])
        log.configure("json", "error")
        logging.disable()
        gc.freeze()  # what is imported would be walked again for each page
        if share.number == 0:
            _write_message(output, _check_handlers(fork_obstacles).document())
            _write_message(output, _check_schedules(preflight_sql.added_schedules(conn, schema, share)).document())
            _write_message(output, check_signatures(preflight_sql.declared_parameters(conn, schema), share).document())
        # Django gives each thread a connection of its own, so its handlers run one at a time, in this thread.
        with loops.runner() if job_conn is conn else nullcontext() as runner:
            if runner is not None:
                runner.get_loop().set_default_executor(threads)
            for page in preflight_sql.pages(conn, schema, share):
                if cannot_replay is not None and any(steps for _, steps, _ in page):
                    raise cannot_replay
                child_results = preflight_sql.results_of_open_gathers(conn, schema, page)
                _write_message(output, _check_child_results(page, child_results).document())
                _write_message(output, _check_jobs(page, runner).document())
            _write_message(output, {"done": True})
            _exit()


def _import(modules: Sequence[str], *, can_reconnect: bool) -> list[str]:
    """Import the handlers as a fork server does. Return what would keep it from forking a Celery application."""
    sys.path.insert(0, os.getcwd())
    sharing = ForkSafetyCheck(PreImportSnapshot.take(), can_reconnect=can_reconnect)
    for module in modules:
        import_handlers([module])
        sharing.imported(module)
    return describe_hazards(sharing.blocking_hazards()) if has_celery() and has_proc() else []


def _check_handlers(fork_obstacles: list[str]) -> Findings:
    findings = Findings()
    for handler in dict.fromkeys(registry().values()):
        for reason in why_not_strict(handler):
            findings.add("handlers", handler.kind, Incompatibility("unsupported", reason), [])
        for problem in unreadable_types_in(handler):
            findings.add("handlers", handler.kind, Incompatibility("type", problem), [])
        for mistake in mistakes_in(handler):
            findings.add("handlers", handler.kind, Incompatibility("workflow", mistake), [])
        for file, line, advice in warnings_in(handler):
            findings.add("handlers", handler.kind, Incompatibility("clock", f"{file}:{line}: {advice}"), [])
        for risk in risks_in(handler):
            findings.add("handlers", handler.kind, Incompatibility("risk", risk), [])
        for entry in handler.entries:
            if refusal := handler.signature.refusal(json.loads(entry.payload)):
                findings.add("schedules", handler.kind, Incompatibility("schedule", refusal), [entry.name])
    for adviser in settings_checks:
        for remark in adviser(fork_obstacles):
            findings.add("settings", "", Incompatibility(*remark), [])
    return findings


def _check_schedules(schedules: Sequence[tuple[str, str, str]]) -> Findings:
    findings = Findings(schedules=len(schedules))
    for name, kind, payload in schedules:
        if (misfit := _check_payload(kind, payload)) is not None:
            findings.add("schedules", kind, misfit, [name])
    return findings


def _check_payload(kind: str, payload: str, headers: str = "{}") -> Incompatibility | None:
    """Why no handler could be called with *payload*, if that is so."""
    if (handler := registry().get(kind) or find_handler(kind)) is None:
        return Incompatibility("kind", "")
    try:
        mismatch = handler.signature.mismatch(payload, headers)
    except PayloadInvalid as error:
        return Incompatibility("payload", error.reason)
    except CannotDecrypt as error:
        return Incompatibility("key", str(error))
    return None if mismatch is None else Incompatibility(_MISMATCH_RULES[mismatch.effect], mismatch.reason)


def _check_jobs(page: Sequence[StoredJob], runner: asyncio.Runner | None) -> Findings:
    findings, replays = Findings(jobs=len(page)), []
    for job, steps, may_be_inferred in page:
        misfit = _check_payload(job.kind, job.payload, job.headers)
        if misfit is not None and misfit.rule in (
            "call",
            "changed_call",
        ):  # the job may run, so its steps are checked too
            findings.add("jobs", job.kind, misfit, [job.id])
            misfit = None
        handler = registry().get(job.kind)
        if misfit is None and handler and (shared := step_name_conflict_of(handler)):
            findings.add("jobs", job.kind, shared, [job.id])
        if misfit is None and steps and handler and not handler._can_continue(_first_origin(steps)):
            misfit = Incompatibility("without_steps", "")
        if misfit is None and steps:
            try:
                replays.append(Replay(job, [read_step(step) for step in steps], may_be_inferred=may_be_inferred))
            except CannotDecrypt as error:
                misfit = Incompatibility("key", str(error))
        if misfit is None and may_be_inferred:
            misfit = _held_by_source(job.kind, [read_step(step) for step in steps])
        if misfit is not None:
            findings.add("jobs", job.kind, misfit, [job.id])
    findings.replayed = len(replays)
    misfits = (
        [_replay_in_this_thread(replay) for replay in replays]
        if runner is None
        else runner.run(_replay_concurrently(replays))
    )
    for replay, misfit in zip(replays, misfits, strict=True):
        if misfit is not None:
            findings.add("jobs", replay.run.job.kind, misfit, [replay.run.job.id])
    return findings


def _first_origin(steps: Sequence[Sequence[Any]]) -> str:
    return str(steps[0][StoredStep._fields.index("origin")] or "")


def _held_by_source(kind: str, steps: Sequence[StoredStep]) -> Incompatibility | None:
    """Why a job that inferred replay may have run would be held, at a line that a replay of *steps* misses."""
    handler = registry().get(kind)
    if handler is None or not (any(map(is_adopted, steps)) if steps else not handler.is_workflow):
        return None
    lines = keys_in_threads(handler) or ([] if steps else why_not_strict(handler))
    return Incompatibility("held", lines[0]) if lines else None


def _check_child_results(page: Sequence[StoredJob], results: Iterable[tuple[Any, ...]]) -> Findings:
    findings, handlers = Findings(), registry()
    unreported = {job.id: job.kind for job, *_ in page}
    for job_id, step, kind, text in results:
        if job_id in unreported and kind in handlers:
            try:
                result_codec(handlers[kind]).decode(encryption.unseal(text))
            except (Unstorable, CannotDecrypt) as error:
                misfit = Incompatibility("child_result", f"step {step!r} has a result of {kind!r}, but {error}")
                findings.add("jobs", unreported.pop(job_id), misfit, [job_id])
    return findings


def _replay_in_this_thread(replay: Replay) -> Incompatibility | None:
    try:
        replay.perform()
    except Exception as error:  # of a start hook
        return replay.failure(error)
    return replay.found()


async def _replay_concurrently(replays: Sequence[Replay]) -> list[Incompatibility | None]:
    misfits: list[Incompatibility | None] = []
    for start in range(0, len(replays), _CONCURRENT_REPLAYS):
        batch = replays[start : start + _CONCURRENT_REPLAYS]
        for pending in batch:
            pending.store.loop = asyncio.get_running_loop()
        tasks = [asyncio.create_task(pending.perform_async()) for pending in batch]
        await asyncio.wait(tasks, timeout=MAX_REPLAY_S + 1)  # a thread cannot be stopped
        for replay, task in zip(batch, tasks, strict=True):
            error = task.exception() if task.done() else None
            misfits.append(replay.found() if error is None else replay.failure(error))
    return misfits


def _write_message(output: IO[str], fields: dict[str, Any]) -> None:
    output.write(json.dumps(fields) + "\n")


if __name__ == "__main__":
    main()
