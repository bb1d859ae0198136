"""For a handler's transaction that is to finish its job, but has nothing to store."""

EMPTY_WRITE = "delete from supervisor.job where false"
