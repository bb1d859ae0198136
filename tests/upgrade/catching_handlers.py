"""A workflow that catches one of the package's exceptions from a step, and then waits."""

from inspect import signature

import supervisor
from supervisor import Job, errors, workflow

CLASSES = {
    name: cls
    for module, names in ((supervisor, supervisor.__all__), (errors, dir(errors)))
    for name in names
    if isinstance(cls := getattr(module, name), type) and issubclass(cls, Exception) and name[0] != "_"
}
ARGUMENTS = {"problems": ["no"], "allowed": [], "failed": []} | dict.fromkeys(
    ("after", "attempts", "found", "hours", "job_id", "most", "seconds", "total"), 1
)
ENDING_THE_RUN = ("InDoubt", "InvalidStep", "LeaseLost")
"""A workflow cannot catch these from a step, except as a cause."""


@workflow("catching", max_attempts=1)
def catching(job: Job, name: str) -> None:
    cls = CLASSES[name]
    required = [one.name for one in signature(cls.__init__).parameters.values() if one.default is one.empty][1:]
    error = cls(*[ARGUMENTS.get(parameter, "no") for parameter in required])

    def fail() -> None:
        raise error

    def fail_because() -> None:
        raise ValueError from error

    seen = []
    try:
        job.step("because", fail_because)
    except ValueError as caught:
        seen.append(type(caught.__cause__) is cls)
    try:
        fail() if name in ENDING_THE_RUN else job.step("itself", fail)
    except cls as caught:
        seen.append(type(caught) is cls)
    job.wait_for("go")
    assert seen == [True, True]
