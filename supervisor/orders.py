"""Names that programs import from here; `from supervisor import retry_jobs` is the documented way."""

from supervisor.control.jobs import Cancelled, Retried, cancel_jobs, release_order, retry_jobs

__all__ = ["Cancelled", "Retried", "cancel_jobs", "release_order", "retry_jobs"]
