"""Compatibility checks that keep allowing what release 0.2.0 allowed in a job's transaction.

These uses can break the exactly-once guarantee. Call these functions before rejecting one in the handler of *kind*.
"""

from supervisor import compatibility


def allows_settings_mismatch(kind: str) -> bool:
    """Whether a `job_session` or `job_atomic` block may continue, although it does not match its library's settings."""
    return compatibility.keeps("session_engine", kind)


def may_end_transaction_early(kind: str | None) -> bool:
    """Whether a statement may end the transaction. The rest of the block then runs in a new one."""
    return compatibility.keeps("commit_in_sql", kind)
