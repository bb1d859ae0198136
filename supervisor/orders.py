"""An alternative import path. Prefer `from supervisor import retry_jobs`, and likewise for the other functions."""

from supervisor.core.control.jobs import Cancelled, Retried, cancel_jobs, release_order, retry_jobs

__all__ = ["Cancelled", "Retried", "cancel_jobs", "release_order", "retry_jobs"]
