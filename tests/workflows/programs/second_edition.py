"""first_edition.py after an edit that changes no statement."""

from supervisor import Job
from tests.workflows.programs.start import started


async def run_async(
    job: Job, source: str, trial: str, short_s: float, find_after_s: float | None, round: int = 0, x: int = 0
) -> int:
    # A comment.
    return await started(job, round, x, source=source, trial=trial, short_s=short_s, find_after_s=find_after_s)


def run_plain(
    job: Job, source: str, trial: str, short_s: float, find_after_s: float | None, round: int = 0, x: int = 0
) -> int:
    # A comment.
    return started(job, round, x, source=source, trial=trial, short_s=short_s, find_after_s=find_after_s)
