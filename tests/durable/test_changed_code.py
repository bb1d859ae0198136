"""What counts as changed code, and a run that goes on without a stored step."""

import asyncio
import importlib
import sys

import pytest

from supervisor import Job
from supervisor.durable.inferred.code_digest import code_of, is_same_code
from tests.db.shared import shares_db
from tests.durable.stage import DAY, db, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures

FILES = {
    "flags.py": "REVIEW = 1",
    "late.py": "LIMIT = 2",
    "unused.py": "OTHER = 3",
    "shop.py": """
from functools import cache
from .flags import REVIEW
FAST = 4
@cache
def other(): return 5
def order():
    from released import late
""",
}


@pytest.mark.parametrize("edited", "12345")
def test_any_change_counts_in_the_module_and_in_those_that_it_imports(tmp_path, monkeypatch, edited):
    def released(place, old="", *also):
        (place / "released").mkdir(parents=True)
        for name, text in {"__init__.py": "", **FILES}.items():
            (place / "released" / name).write_text(text.replace(old, "0") if old else text)
        monkeypatch.syspath_prepend(place)
        try:
            *_, shop = map(importlib.import_module, (*also, "released.shop"))
            return code_of(shop.order)
        finally:
            for name in [name for name in sys.modules if name.partition(".")[0] == "released"]:
                del sys.modules[name]

    first = released(tmp_path / "first")
    assert released(tmp_path / "same", "", "released.late") == first
    assert (released(tmp_path / "edited", edited) == first) == (edited == "3")


@pytest.mark.parametrize("then", ["branches", "an error"])
def test_a_step_that_a_flag_has_skipped_is_not_missed_later(stage, then):
    async def order(job: Job):
        if turned(job, True, False):
            await job.step("review", stage.do, "review")
        await job.sleep("first", DAY)
        if then == "branches":
            await asyncio.gather(job.step("a", int), job.step("b", int))
        else:
            with pytest.raises(ValueError, match="not now"):
                await job.step("a", stage.failing(1))
        await job.sleep("second", DAY)
        await job.step("ship", stage.do, "ship")

    assert stage.play(order).done()[-1] == "ship"


def test_a_digest_of_the_functions_alone_still_means_the_same_code(stage):
    async def order(job: Job):
        if turned(job, True, False):
            await asyncio.gather(job.step("a", int), job.step("b", int))
        await job.sleep("rest", DAY)

    code = code_of(order)
    stage.start(order).conn.execute("update supervisor.step set origin = replace(origin, %s, %s)", [code, code[:6]])
    assert "although the code is the same" in stage.finish().error("step")


@pytest.mark.parametrize(
    ("edited", "same"),
    [
        ("# why\nN = 1\ndef order(): return N", True),
        ('"""Orders."""\nN = (1)\n\n\ndef order():\n    """One."""\n    return N', True),
        ("N = 2\ndef order(): return N", False),
    ],
    ids=["comment", "docstrings and layout", "constant"],
)
def test_an_edit_that_changes_no_statement_is_no_change(tmp_path, monkeypatch, edited, same):
    def code(place, text):
        place.mkdir()
        (place / "edited_shop.py").write_text(text)
        monkeypatch.syspath_prepend(place)
        try:
            return code_of(importlib.import_module("edited_shop").order)
        finally:
            del sys.modules["edited_shop"]

    assert is_same_code(code(tmp_path / "a", "N = 1\ndef order(): return N"), code(tmp_path / "b", edited)) == same
