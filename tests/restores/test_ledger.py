"""A restore by the manual repeats no effect, and the ledger finds the faults of other procedures (__init__.py)."""

import pytest

from tests.support.random_runs import run
from tests.support.sizes import FULL

LEDGER = "tests.restores"
_CREATED_BY_THE_QUEUE = ("scheduled_run", "child_job", "compensation", "failure_handler")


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
