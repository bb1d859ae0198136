"""Random handlers have the effects and the result that they have in memory (programs/__init__.py)."""

import pytest

from tests.support.random_runs import run
from tests.support.sizes import FULL


@pytest.mark.timeout(20_000 if FULL else 600)
@pytest.mark.parametrize(
    ("where", "count"),
    [([], 20_000 if FULL else 200), pytest.param(["--service"], 1000 if FULL else 50, marks=pytest.mark.slow)],
)
def test_random_programs_match_their_in_memory_runs(where, count):
    code, figures, said = run(*where, *f"--programs {count} --seed 2 --everywhere 199 --shrink-s 0".split())
    assert (code, figures.get("programs")) == (0, count), said
    assert figures["reversed"] > 0, said
    assert figures["cuts"] > count, said


@pytest.mark.slow
@pytest.mark.timeout(20_000 if FULL else 600)
@pytest.mark.parametrize(("where", "count"), [([], 3000 if FULL else 100), (["--service"], 300 if FULL else 40)])
def test_each_effect_of_a_failed_workflow_is_compensated_once(where, count):
    code, figures, said = run(*where, *f"--programs {count} --seed 3 --sagas --shrink-s 0".split())
    assert (code, figures.get("programs")) == (0, count), said
    assert figures["reversed"] > count, said


@pytest.mark.slow
@pytest.mark.timeout(400)
def test_the_programs_also_run_on_the_published_release():
    code, figures, said = run("--previous", "--programs=20", "--seed=1", "--everywhere=0", "--shrink-s=0")
    assert (code, figures.get("programs")) == (0, 20), said
