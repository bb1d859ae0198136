"""The columns of the table, the cells that differ by design, and the record of what the rows cover."""

WAYS = ("handler", "task", "async_task")

DIFFERENCES = {
    "batch": "A task cannot be a batch handler or a failure handler.",
    "enqueue": "`supervisor.enqueue` does not take a task: call the task's own `enqueue`.",
    "types": "The types of a task's arguments are never validated.",
    "unfit": "A call that does not fit the producer's own task is enqueued, and fails with `TypeError` in the worker.",
    "payload": "In SQL, `NewJob` and `Ended.payload`, a task's payload has the keys `args` and `kwargs`.",
    "timeout": "A deploy can raise or remove the timeouts of a task's existing jobs, but cannot lower them.",
    "surplus": "If a task's job would wait for other code, `supervisor check` only warns.",
    "schedule": "A schedule that lacks one of its task's arguments causes only a warning.",
    "remove": "`jobs correct --remove` cannot remove a positional argument: change `args` instead.",
}
"""Why a task differs from a handler, as docs/django-reference.md says it."""

COVERED = set()


def covers(*names):
    """Record that a row tests these options (`name=`), functions (`name()`) and commands."""
    COVERED.update(names)
    return lambda row: row
