"""CI covers every row and column of the table, and the manual explains each cell that differs."""

from tests.contract.table import COLUMNS, DIFFERENCES, in_ci
from tests.support.service import ROOT
from tests.support.usage import Module


def test_ci_runs_a_cell_of_every_row_and_every_column():
    rows = list(Module((ROOT / "tests/contract/test_guarantees.py").read_text()).tests)
    assert [set(found) for found in zip(*in_ci(rows), strict=True)] == [set(rows), set(COLUMNS)]


def test_the_manual_gives_the_reason_for_each_difference():
    page = " ".join((ROOT / "docs/reference/crashes.md").read_text().split())
    assert [reason for _, reason in DIFFERENCES.values() if reason not in page] == []
