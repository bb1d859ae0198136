"""The places that take a user's function. Each is the source that declares the function and gets it called.

In that source, `$name` stands for a field of the form (table.py), and `$annotated` and `$produces` for its annotation
on a parameter and on a result. `OPTIONS` has the options of the job that calls the function, and `HEADERS` its
headers. The source defines `start(conn)`, which enqueues that job, and may define `outcome(conn, id)`, which reads its
result.
"""

from dataclasses import dataclass, replace
from typing import Final

from tests.forms.table import Subject


@dataclass(frozen=True)
class Place:
    """*value* has the parameters that the place fills. *returns* and *result* adapt those of the form."""

    name: str
    source: str
    value: str = "value$annotated"
    returns: str = "$returns"
    result: str = "$result"
    is_async: bool = False
    subjects: tuple[Subject, ...] = ("function", "argument", "result", "passing")


def and_async(place):
    """The place for a `def` function, and for an `async def` function."""
    return place, replace(place, name=f"async {place.name}", is_async=True)


_ENQUEUE: Final = """
def start(conn):
    return main.at(headers=HEADERS).enqueue(conn, $arguments)
"""
_START: Final = _ENQUEUE.replace("$arguments", "")
_START_WITH_VALUE: Final = _ENQUEUE.replace("$arguments", "value=$argument")

_HANDLER: Final = """
main = handler(__name__, **OPTIONS)(function)
"""

_BATCH: Final = """
main = handler(__name__, batch=10, **OPTIONS)(function)
""" + _ENQUEUE.replace("$arguments", "Item($argument)")

_STEP: Final = """
@DECORATOR(__name__, **OPTIONS | {"max_attempts": 2})
ASYNC def main(job: Job) -> None:
    note(__name__, "got", AWAIT job.step("step", function, $argument))
    if job.attempt == 1:
        raise Retry(after=0)  # the next attempt is a replay
"""


def _step(decorator, is_async):
    source = _STEP.replace("DECORATOR", decorator).replace("ASYNC ", "async " if is_async else "")
    return source.replace("AWAIT ", "await " if is_async else "") + _START


_CHILD: Final = """
child = handler(__name__ + ".child", **OPTIONS)(function)

@workflow(__name__, **PLAIN)
def main(job: Job) -> None:
    note(__name__, "got", job.gather("children", [child.at(headers=HEADERS).new_job(value=$argument)]))
"""

_COMPENSATION: Final = """
def produce()$produces:
    return $argument

@workflow(__name__, compensate={"step": function}, **OPTIONS)
def main(job: Job) -> None:
    job.step("step", produce)
    raise Reject("so that the step is compensated")
"""

_CHILD_COMPENSATION: Final = """
@handler(__name__ + ".child", **PLAIN)
def child()$produces:
    return $argument

@workflow(__name__, compensate={"children": function}, **OPTIONS)
def main(job: Job) -> None:
    job.gather("children", [child.new_job()])
    raise Reject("so that the child is compensated")
"""

_FAILURE_HANDLER: Final = """
clean_up = handler(__name__ + ".clean_up", **OPTIONS)(function)

@handler(__name__, when_dead=clean_up, **PLAIN)
def main(value$annotated) -> None:
    raise Cancel("so that the failure handler runs")
"""

_START_HOOK: Final = """
hook = on_worker_start(lazy=True)(function)

@handler(__name__, **OPTIONS)
def main(provided=hook.provided) -> None:
    note(__name__, "got", provided)
"""

_ERROR_HOOK: Final = """
on_error(function)

@handler(__name__, **OPTIONS)
def main() -> None:
    raise ValueError("so that the hook is called")
"""

_DJANGO_TASK: Final = """
from supervisor.django import task

function = task(**as_task(OPTIONS))(function)

def start(conn):
    return (function.using(headers=HEADERS) if HEADERS else function).enqueue($argument)

def outcome(conn, id):
    result = function.get_result(id)
    return result.status, result.return_value if result.status == "SUCCESSFUL" else None
"""

_CELERY_TASK: Final = """
from tests.forms.celery_app import app

main = app.task(name=__name__, queue=__name__, time_limit=OPTIONS.get("timeout"))(function)

def start(conn):
    return main.apply_async(args=[$argument], headers=HEADERS)

def outcome(conn, id):
    result = main.AsyncResult(id)
    return result.state, result.result
"""

PLACES: Final = (
    *and_async(Place("handler", _HANDLER + _START_WITH_VALUE)),
    Place("batch", _BATCH, "value: Batch[Item]", "list[$returns]", "[$result for _ in value]"),
    Place("step", _step("workflow", is_async=False)),
    *and_async(Place("step of an async workflow", _step("workflow", is_async=True))),
    Place("step of a handler", _step("handler", is_async=False)),
    Place("child job", _CHILD + _START),
    *and_async(Place("compensation", _COMPENSATION + _START)),
    Place("compensation of a child", _CHILD_COMPENSATION + _START),
    Place("failure handler", _FAILURE_HANDLER + _START_WITH_VALUE, "ended: Ended"),
    *and_async(Place("start hook", _START_HOOK + _START, "", subjects=("function", "result"))),
    Place("error hook", _ERROR_HOOK + _START, "failed: Job, error: Exception", subjects=("function",)),
    *and_async(Place("Django task", _DJANGO_TASK)),
    Place("Django task called by keyword", _DJANGO_TASK.replace("($argument)", "(value=$argument)")),
    Place("Celery task", _CELERY_TASK),
    Place("Celery task called by keyword", _CELERY_TASK.replace("args=[$argument]", "kwargs={'value': $argument}")),
)
