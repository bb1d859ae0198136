"""What a program of release 0.2.0 may do in its job's transaction, although a write may then not happen exactly once.

Ask in place of a refusal in the handler of *kind*.
"""

from supervisor import compatibility


def is_tolerated(kind: str) -> bool:
    """Whether a block of `job_session` or `job_atomic` may go on, although it is not as its library's settings say."""
    return compatibility.keeps("session_engine", kind)


def may_end_early(kind: str | None) -> bool:
    """Whether a statement may end the transaction. The rest of the block is then another one."""
    return compatibility.keeps("commit_in_sql", kind)
