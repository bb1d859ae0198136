"""The handlers that run a program as a job."""

import os
from itertools import product

import supervisor
from supervisor import Cancel, Job, NewJob, handler
from tests.workflows.programs import first_edition
from tests.workflows.programs.compensations import COMPENSATE
from tests.workflows.programs.tree import ways_of
from tests.workflows.programs.world import Boom, World, ledger_of, mix

_OPTIONS = {"result_for": 86_400, "max_attempts": 5, "max_crashes": 1000}
_OF_HANDLER = ("edited", "undone", "versioned", "workflow", "compensated")
"""The ways that need a handler of their own."""
VERSION = "TEST_PROGRAMS_VERSION"
"""The variable with the version of the handlers that have one."""


def job_of(source, trial, short_s, find_after_s):
    kind = _kind("async" if source.startswith("async") else "plain", ways_of(source))
    arguments = {"source": source, "trial": trial, "short_s": short_s, "find_after_s": find_after_s}
    limits = {name: _OPTIONS[name] for name in ("max_attempts", "max_crashes")}
    return NewJob(kind, arguments, unique_key=trial if "keyed" in ways_of(source) else None, **limits)


def add(conn, job, do=lambda answer: answer):
    """Add *job*, and return its id. *do* awaits the answer of an async connection."""
    if job.unique_key is None:
        return do(supervisor.enqueue_many(conn, [job]))[0].id
    return do(supervisor.send_or_start(conn, job, "start", 0)).id


def _kind(colour, ways):
    return ".".join(["program", colour, *(way for way in _OF_HANDLER if way in ways)])


def _declare(ways, declare=handler, **options):
    for colour in ("async", "plain"):
        declare(_kind(colour, ways), **_OPTIONS, **options)(getattr(first_edition, f"run_{colour}"))


@handler("program.undo", max_crashes=1000)
def undo_one(job: Job, ended: supervisor.Ended) -> None:
    if "gives up" in (ended.error or "") and ended.status == "dead":
        world = World(job, ledger_of(ended.payload["trial"]), ended.payload)
        steps = sorted(ended.steps, key=lambda step: mix(step.value))
        job.undo(steps[0], world.undo, steps[0].value)


for ways in product(*((None, way) for way in _OF_HANDLER[:-1])):
    if "workflow" in ways and "undone" in ways:
        continue
    _declare(
        ways,
        supervisor.workflow if "workflow" in ways else handler,
        when_dead=undo_one if "undone" in ways else None,
        version=int(os.environ.get(VERSION, "1")) if "versioned" in ways else None,
    )
_declare(("workflow", "compensated"), supervisor.workflow, compensate=COMPENSATE, compensate_after=0)


@handler("program.heir", max_crashes=1000)
async def heir() -> None:
    """Is started by a message that a keyed program has left."""


@handler("program.child")
async def child(job: Job, trial: str, label: str, x: int, fails: int) -> int:
    """Its id is its key: it may run twice, but a second job for the same label is wrong."""
    try:
        return World(job, ledger_of(trial), {"trial": trial}).effect(label, x, fails, f"job {job.id}")
    except Boom as error:
        raise Cancel(str(error)) from error
