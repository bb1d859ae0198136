"""Types for the `job` parameter that say whether its calls are awaited. job_views.pyi has their signatures."""

from supervisor.core.model.job import Job


class AsyncJob(Job):
    """The annotation for the `job` parameter of an `async def` workflow.

    It has the same methods as `Job`, with types that let a type checker infer step results and report a missing
    `await`.
    """

    __slots__ = ()


class SyncJob(Job):
    """The annotation for the `job` parameter of a synchronous workflow.

    It has the same methods as `Job`, with types that let a type checker infer step results.
    """

    __slots__ = ()
