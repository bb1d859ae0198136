"""Which extra worker runs a job that must not share a process with healthy jobs."""
