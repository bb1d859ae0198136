"""The columns of the table, the cells that differ by design, and the selection for CI."""

import random
from typing import NamedTuple

BATCH = 4
SEED = 8


class Way(NamedTuple):
    """A way of running a job, with the options of its handler."""

    name: str
    options: dict

    @property
    def batch(self):
        return self.options.get("batch", 1)

    @property
    def is_django(self):
        return self.name.startswith("django")

    @property
    def is_async(self):
        return self.name.endswith("async")

    @property
    def kind(self):
        return "tests.contract.handlers.subject" if self.is_django else "subject"

    @property
    def uses_extra_workers(self):
        return "isolated" in self.options or self.name == "quarantined"


WAYS = {
    name: Way(name, options)
    for name, options in {
        "async": {},
        "thread": {},
        "main_thread": {"main_thread": True},
        "paced": {},
        "batch": {"batch": BATCH},
        "isolated": {"isolated": True},
        "reuse": {"isolated": "reuse"},
        "batch_reuse": {"batch": BATCH, "isolated": "reuse"},
        "quarantined": {},
        "celery": {},
        "django": {},
        "django_async": {},
        "step": {},
        "step_async": {},
    }.items()
}

DIFFERENCES = {
    "one_at_a_time": (
        {"main_thread", "celery"},
        "While a job runs in the main thread, its worker starts no other job.",
    ),
    "fails_together": ({"batch", "batch_reuse"}, "A batch's exception or timeout counts against all of its jobs."),
    "finishes_anyway": ({"celery"}, "A running Celery task finishes even if you cancel its job, unless you force it."),
    "no_hook_values": ({"celery"}, "A Celery task cannot take the value of a start hook."),
    "no_job": ({"celery"}, "A Celery task has no `Job`, and its result is in Celery's result backend."),
    "commits_last": ({"step", "step_async"}, "A transaction in a step commits only when the step's function returns."),
}
"""The ways whose cells differ by design, and the reason as docs/reference/crashes.md gives it."""

COLUMNS = [(name, False) for name in WAYS] + [(name, True) for name, way in WAYS.items() if way.uses_extra_workers]
"""Each way, with whether its container has a memory limit. That changes only how extra workers are started."""


def in_ci(rows):
    """A seeded selection of cells that covers each of the *rows* and each column."""
    columns = random.Random(SEED).sample(COLUMNS, len(COLUMNS))
    return {(rows[turn % len(rows)], columns[turn % len(columns)]) for turn in range(max(len(rows), len(columns)))}
