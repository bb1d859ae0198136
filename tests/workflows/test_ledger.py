"""A command reverses, repeats or brings forward only what its preview has named (ledger/__init__.py)."""

import pytest

from tests.support.random_runs import run
from tests.support.sizes import FULL

LEDGER = "tests.workflows.ledger"


@pytest.mark.timeout(3000 if FULL else 600)
def test_random_commands_do_what_their_previews_say():
    code, figures, said = run("--seed=1", f"--programs={2000 if FULL else 100}", module=LEDGER)
    assert (code, figures.get("violations")) == (0, 0), said
    assert all(figures.get(what) for what in ("reverse", "repeat", "renew", "wake", "questions")), said
    assert all(f"\n{what}  " in said for what in ("receive again", "deadlines", "held cancellations")), said
    assert all(f"\n{what}  " in said for what in ("tree retries", "children named", "children retried")), said


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_the_ledger_finds_the_faults_of_release_0_6_0():
    code, _, said = run("--seed=1", "--programs=100", "--release=0.6.0", module=LEDGER)
    assert code == 1, said
    assert all(f"not named: {what}" in said for what in ("reverse", "renew", "wake")), said


@pytest.mark.timeout(3000 if FULL else 600)
def test_steps_that_are_moved_into_child_jobs_have_the_same_values_and_effects():
    code, figures, said = run("--seed=1", "--moved", f"--programs={1000 if FULL else 20}", module=LEDGER)
    assert (code, figures.get("violations")) == (0, 0), said
    assert figures["reverse"], said


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_moving_steps_finds_the_faults_of_release_0_7_0():
    code, _, said = run("--seed=1", "--moved", "--programs=20", "--release=0.7.0", module=LEDGER)
    assert code == 1, said
    assert all(f"other {what}" in said for what in ("effects", "values")), said


@pytest.mark.timeout(3000 if FULL else 600)
def test_nested_child_jobs_that_fail_are_reversed_like_steps():
    code, figures, said = run("--seed=1", "--nested", f"--programs={1000 if FULL else 30}", module=LEDGER)
    assert (code, figures.get("violations")) == (0, 0), said
    assert all(figures.get(what) for what in ("failure", "cancellation", "deadline", "outages")), said


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_nesting_finds_the_faults_of_release_0_8_0():
    code, _, said = run("--seed=1", "--nested", "--programs=60", "--release=0.8.0", module=LEDGER)
    assert code == 1, said
    assert all(f"other {what}" in said for what in ("resources", "reversals")), said


@pytest.mark.timeout(3000 if FULL else 600)
def test_no_two_jobs_share_a_key():
    code, figures, said = run("--seed=1", "--keys", f"--programs={300 if FULL else 15}", module=LEDGER)
    assert (code, figures.get("violations")) == (0, 0), said
    assert all(figures.get(what) for what in ("keys", "restarts", "retries")), said
