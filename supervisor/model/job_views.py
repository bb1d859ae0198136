"""Types for the `job` parameter that say whether its calls are awaited. job_views.pyi has their signatures."""

from supervisor.model.job import Job


class AsyncJob(Job):
    """The `Job` of an `async def` workflow. Type checkers then know the results of its calls, and require `await`."""

    __slots__ = ()


class SyncJob(Job):
    """The `Job` of a `def` workflow. Type checkers then know the results of its calls."""

    __slots__ = ()
