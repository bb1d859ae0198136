"""The short form of the chaos run, for every check; `make chaos` is the long one.

Seeded, so that the faults of a failure can be had again; CHAOS_SEED and CHAOS_SECONDS change it.
"""

import os

import pytest

from tests.chaos.run import run
from tests.support.sizes import FULL


@pytest.mark.timeout(400)
def test_nothing_is_lost_doubled_or_wrongly_charged_under_faults() -> None:
    """All promises at once, while everything around the service fails."""
    report = run(
        seed=int(os.environ.get("CHAOS_SEED", "20")),
        seconds=float(os.environ.get("CHAOS_SECONDS", "22")),
        per_s=50 if FULL else 30,
        pause_s=0.5,
        least_kinds=8,
        least_jobs=501,
    )
    print(report.text())
    assert report.verdict.clean, f"{report.text()}\n{report.log_tail}"
    assert len(report.kinds()) >= 8, report.text()
    assert report.verdict.jobs > 500
    assert min(report.verdict.keys[name] for name in ("ordered", "limited", "paced", "children")) > 10, report.text()
    assert report.verdict.covered["random programs"] >= 3, report.text()


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_nothing_is_lost_or_doubled_while_six_supervisors_leave_jobs_to_each_other() -> None:
    report = run(
        seed=int(os.environ.get("CHAOS_SEED", "21")),
        seconds=float(os.environ.get("CHAOS_SECONDS", "30")),
        per_s=30,
        least_kinds=8,
        least_jobs=501,
        supervisors=6,
    )
    assert report.verdict.clean, f"{report.text()}\n{report.log_tail}"
    assert report.verdict.jobs > 500
