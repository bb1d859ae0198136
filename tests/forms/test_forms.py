"""A seeded sample of the table of forms is the same as on the last release, and the table finds real breaks."""

import os
import random

import pytest

from tests.forms.cells import all_cells
from tests.forms.comparing import differences, needless_entries, observe_all
from tests.forms.differences import LISTED, Listed
from tests.forms.places import PLACES
from tests.forms.table import FORMS
from tests.support.service import ROOT
from tests.upgrade import releases

pytestmark = pytest.mark.timeout(900)

SEED = int(os.environ.get("FORMS_SEED", "1"))
PLAIN, *_ = FORMS
BROKEN_BY_0_9 = {
    "Celery task: function with ({value}, extra: Any = current_app)": "run",
    "compensation of a child: argument Flight | Hotel to singledispatch(function)": "jobs",
    "handler: result Iterable[int] = rows().scalars()": "result",
    "Django task: passing to_handler(headers=job().headers, timeout=60) from (timeout=600) with {'tenant': 'acme'}": "calls",  # noqa: E501
}


def sample():
    """Each place for the plain form, and two places for each other form."""
    chance = random.Random(SEED)
    cells = [cell for cell in all_cells() if cell.form is PLAIN]
    for form in FORMS[1:]:
        cells += chance.sample([cell for cell in all_cells() if cell.form is form], 2)
    return cells


@pytest.mark.parametrize("frameworks", [(), ("django",), ("celery",), ("django", "celery")], ids="+".join)
def test_a_sample_is_the_same_as_on_the_last_release(server, frameworks):
    cells = [cell for cell in sample() if cell.needs & {"django", "celery"} == {*frameworks}]
    assert cells

    old, new = observe_all(server, [releases.of(releases.PUBLISHED).root, ROOT], cells)

    assert [str(found) for found in differences(cells, old, new) if not found.listed] == []
    plain = {cell.place.name: new[cell.module] for cell in cells if cell.form is PLAIN}
    assert [place for place, seen in plain.items() if not any("run called" in call for call in seen["calls"])] == []


def test_the_sample_has_the_plain_form_in_each_place():
    assert {cell.place.name for cell in sample() if cell.form is PLAIN} == {place.name for place in PLACES}


def test_the_table_finds_what_0_9_0_has_broken(server):
    cells = [cell for cell in all_cells() if cell.name in BROKEN_BY_0_9]

    old, new = observe_all(server, [releases.of("0.8.0").root, releases.of("0.9.0").root], cells)

    found = {difference.cell.name: difference.aspects for difference in differences(cells, old, new, ())}
    assert {name: aspect for name, aspect in BROKEN_BY_0_9.items() if aspect in found.get(name, ())} == BROKEN_BY_0_9


def test_each_cell_has_its_own_name_and_valid_source():
    assert len({cell.name for cell in all_cells()}) == len(all_cells())
    for cell in all_cells():
        compile(cell.source, cell.name, "exec")


def test_each_listed_difference_names_a_cell():
    for entry in LISTED:
        assert any(entry.explains(cell, ()) for cell in all_cells()), entry


@pytest.mark.parametrize(
    ("entry", "is_explained"),
    [
        (Listed("^handler: ", "result", "a reason"), True),
        (Listed("^batch: ", "result", "another cell"), False),
        (Listed("^handler: ", "calls", "another aspect"), False),
    ],
)
def test_an_entry_explains_only_its_cells_and_its_aspects(entry, is_explained):
    cell = all_cells()[0]
    old, new = ({cell.module: {"run": 0, "result": value}} for value in "12")

    [found] = differences([cell], old, new, [entry])

    assert found.aspects == {"result": ("1", "2")}
    assert (found.listed is entry) == is_explained
    assert needless_entries([found], [entry]) == ([] if is_explained else [entry])
