"""Checks what the running supervisors report about jobs that need extra workers."""

import shlex
from collections.abc import Iterable, Iterator

from supervisor.core.db.queries.status import ParentRow
from supervisor.core.model.bottleneck import EXTRA_WORKER_SHORTAGE_TEXTS
from supervisor.tools.doctor.context import Context
from supervisor.tools.doctor.report import Verdict, note, ok, problem, warning


async def isolation(context: Context) -> Iterable[Verdict]:
    """Finds quarantined kinds, extra workers that cannot start, and jobs that wait for one."""
    live_supervisors = [supervisor for supervisor in await context.db.supervisors() if supervisor.alive]
    verdicts = [verdict for supervisor in live_supervisors for verdict in _check_supervisor(supervisor)]
    for kind, cause in sorted(
        {kind: cause for supervisor in live_supervisors for kind, cause in supervisor.quarantined.items()}.items()
    ):
        incident = "has crashed a worker" if cause == "crash" else "has ignored its timeout, so a worker was killed"
        remedy = "fix the handler, or declare it as isolated"
        if any(_isolates(parent, kind) for parent in live_supervisors):
            remedy = f"it has its own processes now, so run `supervisor kinds end-quarantine {shlex.quote(kind)}`"
        verdicts.append(note(f"kind {kind} is in quarantine: one of its jobs {incident}", remedy))
    return verdicts or [ok("no kind is in quarantine, and no job waits for an extra worker")]


def _isolates(parent: ParentRow, kind: str) -> bool:
    kinds = parent.detail.get("quarantined_isolated")
    return isinstance(kinds, list) and kind in kinds


def _check_supervisor(parent: ParentRow) -> Iterator[Verdict]:
    subject, detail = f"supervisor {parent.name} on {parent.host}", parent.detail
    start_errors = errors if isinstance(errors := detail.get("start_errors"), dict) else {}
    for kind, error in start_errors.items():
        yield problem(
            f"{subject} cannot start the min_processes of {kind}: {error}",
            "fix the start hook, or roll back the deploy; the jobs wait meanwhile, and use no attempt",
        )
    if detail.get("isolation_suspended"):
        yield warning(
            f"{subject} runs isolated jobs in its regular workers, without their memory limits, because extra workers "
            f"keep failing to start: {detail.get('start_failure')}",
            "make the start hooks work in any number of processes; for example, do not bind a fixed port",
        )
    elif (failure := detail.get("start_failure")) and failure not in start_errors.values():
        yield warning(
            f"{subject} could not start an extra worker, so isolated and quarantined jobs may wait: {failure}",
            "see extra_workers.unavailable in the log of that supervisor",
        )
    if obstacle := detail.get("suspects_wait"):
        yield note(
            f"in {subject}, suspects wait to run alone after a crash: {obstacle}",
            "nothing, if they can wait; another supervisor would run them sooner",
        )
    waits = detail.get("kinds_wait")
    for cause, (description, remedy) in EXTRA_WORKER_SHORTAGE_TEXTS.items():
        if isinstance(waits, dict) and (kinds := [kind for kind, name in waits.items() if name == cause.name.lower()]):
            yield note(f"in {subject}, jobs of {', '.join(sorted(kinds))} are limited by {description}", remedy)
