"""A restore by the manual repeats no effect, and the ledger finds the faults of other procedures (__init__.py)."""

from datetime import datetime

import pytest

from tests.support.pages import examples
from tests.support.sizes import FULL
from tests.workflows.test_random_programs import run

LEDGER = "tests.restores"
_CREATED_BY_THE_QUEUE = ("scheduled_run", "child_job", "compensation", "failure_handler")
_EXAMPLE_TIME, EXAMPLE_IDS = "2026-01-31T09:00:00Z", "41 42"


def commands_of_manual(*, lost_at: datetime | None = None, ids: list[int] | None = None) -> list[str]:
    """The commands of docs/postgresql.md, with these values in place of its examples."""
    blocks = examples("postgresql.md", __file__)
    return [fill(line, lost_at, ids) for block in blocks for line in block.code.splitlines()]


def fill(line: str, lost_at: datetime | None, ids: list[int] | None) -> str:
    line = line.replace(_EXAMPLE_TIME, lost_at.isoformat()) if lost_at else line
    return line.replace(EXAMPLE_IDS, " ".join(map(str, ids))) if ids else line


@pytest.mark.timeout(3000 if FULL else 600)
def test_a_restore_by_the_manual_repeats_no_effect():
    backups = 200 if FULL else 20
    code, figures, said = run("--seed=1", f"--backups={backups}", module=LEDGER)
    assert (code, figures.get("backups"), figures.get("violations")) == (0, backups, 0), said
    covered = ("repeated_if_only_listed", "jobs_running", "jobs_cancelled", "compensations_listed", "missed_runs")
    assert all(figures[what] for what in (*covered, "celery_entries_skipped")), said
    assert all(figures[f"{sort}s_with_the_same_key"] for sort in _CREATED_BY_THE_QUEUE), said
    assert figures["schedules_skipped"] == 0, said


@pytest.mark.timeout(600)
def test_the_ledger_finds_each_sort_of_job_that_acts_under_a_new_key():
    code, figures, said = run("--seed=1", "--backups=20", "--underived-keys", module=LEDGER)
    assert code == 1, said
    assert all(figures.get(f"{sort}_with_a_new_key") for sort in _CREATED_BY_THE_QUEUE), said


@pytest.mark.timeout(600)
def test_the_ledger_finds_the_faults_of_the_procedure_of_release_0_9_0():
    code, figures, said = run("--seed=1", "--backups=10", "--procedure=0.9.0", module=LEDGER)
    assert code == 1, said
    assert all(figures.get(what) for what in ("repeated_unannounced", "repeated", "sound_saga_cancelled")), said
    assert "repeated unannounced: beat:" in said, said


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_the_keys_of_a_saga_do_not_make_it_safe():
    code, figures, said = run("--seed=1", "--backups=20", "--procedure=keys-alone", module=LEDGER)
    assert code == 1, said
    assert figures.get("shipped_and_refunded"), said
