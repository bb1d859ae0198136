"""The columns of the table, the cells that differ by design, and the record of what the rows cover."""

WAYS = ("handler", "task", "async_task")

DIFFERENCES = {
    "batch": "A task cannot be a batch handler or a failure handler.",
    "enqueue": "`supervisor.enqueue` does not take a task: call the task's own `enqueue`.",
    "types": "The types of a task's arguments are never validated.",
    "unfit": (
        "If you enqueue a task with a missing or unknown argument, `enqueue` succeeds, "
        "and the job fails with `TypeError`."
    ),
    "payload": (
        "A task's payload has the keys `args` and `kwargs`. You see that form in SQL, `NewJob` and `Ended.payload`."
    ),
    "timeout": (
        "If you raise or remove a timeout in `@task`, queued jobs get the change. "
        "A lower timeout applies only to new jobs."
    ),
    "surplus": (
        "If a queued job has an argument that the new code does not accept, `supervisor check` warns but does not fail."
    ),
    "schedule": (
        "If a schedule does not supply a required argument of its task, you get a warning instead of an error."
    ),
    "remove": "`jobs correct --remove` cannot remove a positional argument: change `args` instead.",
}
"""Why a task differs from a handler, as docs/reference/django.md says it."""

COVERED = set()


def covers(*names):
    """Record that a row tests these options (`name=`), functions (`name()`) and commands."""
    COVERED.update(names)
    return lambda row: row
