"""Whether a block of `job_session` or `job_atomic` may go on, although it is not as its library's settings say."""

from supervisor import compatibility


def is_tolerated(kind: str) -> bool:
    """Ask in place of a refusal in the handler of *kind*."""
    return compatibility.keeps("session_engine", kind)
