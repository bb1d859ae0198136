"""The handlers that run a program as a job."""

from supervisor import Cancel, Job, NewJob, handler
from tests.durable.programs.world import Boom, World, function_of, ledger_of

_OPTIONS = {"result_for": 86_400, "max_attempts": 5, "max_crashes": 1000}


def job_of(source, trial, short_s, find_after_s):
    kind = "program.async" if source.startswith("async") else "program.plain"
    arguments = {"source": source, "trial": trial, "short_s": short_s, "find_after_s": find_after_s}
    return NewJob(kind, arguments, max_attempts=_OPTIONS["max_attempts"], max_crashes=_OPTIONS["max_crashes"])


def _world(job, **arguments):
    world = World(job, ledger_of(arguments["trial"]), arguments)
    world.begin()
    return world


@handler("program.async", **_OPTIONS)
async def run_async(
    job: Job, source: str, trial: str, short_s: float, find_after_s: float | None, round: int = 0, x: int = 0
) -> int:
    world = _world(job, source=source, trial=trial, short_s=short_s, find_after_s=find_after_s)
    return await function_of(source, short_s, find_after_s)(job, world, round, x)


@handler("program.plain", **_OPTIONS)
def run_plain(
    job: Job, source: str, trial: str, short_s: float, find_after_s: float | None, round: int = 0, x: int = 0
) -> int:
    world = _world(job, source=source, trial=trial, short_s=short_s, find_after_s=find_after_s)
    return function_of(source, short_s, find_after_s)(job, world, round, x)


@handler("program.child")
async def child(job: Job, trial: str, label: str, x: int, fails: int) -> int:
    """Its id is its key: it may run twice, but a second job for the same label is wrong."""
    try:
        return World(job, ledger_of(trial), {"trial": trial}).effect(label, x, fails, f"job {job.id}")
    except Boom as error:
        raise Cancel(str(error)) from error
