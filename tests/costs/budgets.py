"""What a job may cost its worker: function calls, SQL statements and round trips.

`python -m bench costs` prints today's counts. Lower a budget when you have saved something. If you have to raise one,
give the reason in the commit.
"""

from bench.tools.counting import Cost

ALONE = {
    "empty": Cost(calls=437, statements=2, trips=2),
    "def": Cost(calls=456, statements=2, trips=2),
    "ordered": Cost(calls=585, statements=2, trips=2),
    "log": Cost(calls=599, statements=2, trips=2),
    "fails": Cost(calls=624, statements=2, trips=2),
    "transaction": Cost(calls=714, statements=8, trips=4),
    "step": Cost(calls=935, statements=4, trips=4),
    "five-steps": Cost(calls=2235, statements=8, trips=8),
    "order": Cost(calls=3860, statements=12, trips=12),
    "django": Cost(calls=940, statements=2, trips=2),
    "celery": Cost(calls=1075, statements=3, trips=3),
    "celery-result": Cost(calls=1340, statements=4, trips=4),
    "celery-late": Cost(calls=1075, statements=3, trips=3),
}
"""One job on an idle worker. These counts do not depend on timing, so the budgets are at most 3% above them."""

IN_BACKLOG = {
    "empty": Cost(calls=53, statements=0.01, trips=0.004),
    "def": Cost(calls=64, statements=0.02, trips=0.012),
    "ordered": Cost(calls=55, statements=0.01, trips=0.005),
    "log": Cost(calls=245, statements=0.02, trips=0.012),
    "fails": Cost(calls=215, statements=0.05, trips=0.04),
    "transaction": Cost(calls=400, statements=7.2, trips=2.1),
    "step": Cost(calls=335, statements=0.23, trips=0.22),
    "five-steps": Cost(calls=1200, statements=0.93, trips=0.92),
    "order": Cost(calls=2200, statements=1.41, trips=1.4),
    "django": Cost(calls=550, statements=0.21, trips=0.2),
    "celery": Cost(calls=930, statements=1.21, trips=1.2),
    "celery-result": Cost(calls=1200, statements=2.21, trips=2.2),
    "celery-late": Cost(calls=620, statements=0.41, trips=0.4),
}
"""A job in a backlog, on a quiet machine."""

FURTHER_TRIP = Cost(calls=450, statements=1, trips=1)
"""A busy machine makes smaller batches, and so more round trips. Each of those may cost this much."""

MOST_TRIPS = {
    "empty": 0.05, "def": 0.15, "ordered": 0.1, "log": 0.3, "fails": 0.4, "transaction": 3.5, "step": 1.2,
    "five-steps": 4, "order": 6,
    "django": 1.2, "celery": 2.2, "celery-result": 3.2, "celery-late": 2.2,
}  # fmt: skip
"""The round trips of a job in a backlog, however busy the machine is. More than these mean that batching is broken."""
