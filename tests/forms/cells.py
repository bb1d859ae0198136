"""Crosses the forms with the places, and writes the source of each cell."""

import re
from dataclasses import asdict, dataclass
from functools import cache, cached_property
from string import Template
from typing import Final

from tests.forms.places import PLACES, Place
from tests.forms.table import FORMS, Form

_FUNCTION: Final = """\
from tests.forms.kit import *

PLAIN = {"queue": __name__, "max_attempts": 1, "result_for": 3600}
OPTIONS = PLAIN | dict($declared)
HEADERS = $headers
$item
${asynchronous}def function($parameters)$returned:
    note(__name__, "called", *locals().values())
    return $returning

function = $wrapper
"""

_ITEM: Final = """
@dataclass
class Item:
    value: $field
"""

_RECEIVERS: Final = """
from supervisor.django import task
from tests.forms.passing import job, received, Senders

@handler(__name__ + ".receiver", **PLAIN)
def receiver(job: Job) -> None:
    received(job)

@task(takes_context=True, timeout=6000, **as_task(PLAIN))
def receiving_task(context) -> None:
    received(context.job)

to_handler, to_name, to_sql, to_task = Senders(receiver, receiving_task).all()
"""


@dataclass(frozen=True)
class Cell:
    """One form in one place. Its module, its queue and the kind of its first job are all called *module*."""

    module: str
    place: Place
    form: Form

    @property
    def name(self):
        return f"{self.place.name}: {self.form.name}"

    @cached_property
    def source(self):
        form, place = self.form, self.place
        values = asdict(form) | {
            "annotated": f": {form.annotation}" if form.annotation else "",
            "produces": f" -> {form.annotation}" if form.annotation else "",
            "field": form.annotation or "Any",
        }

        def filled(text):
            return Template(text).substitute(values)

        parameters = form.parameters.replace("{value}", filled(place.value))
        values |= {
            "item": filled(_ITEM) if "Item" in place.source else "",
            "asynchronous": "async " if place.is_async else "",
            "parameters": parameters if place.value else re.sub(r"^, (/$)?|^\*, $|(?<=, ), ", "", parameters),
            "returned": f" -> {filled(place.returns)}" if form.returns else "",
            "returning": filled(place.result),
        }
        return filled(_FUNCTION + place.source + (_RECEIVERS if form.subject == "passing" else ""))

    @property
    def needs(self):
        """What its application has to set up. Only cells with the same needs share a supervisor."""
        signs = {"django": ("supervisor.django", "books()"), "celery": ("celery_app",), "middleware": ("Senders",)}
        return frozenset(need for need, texts in signs.items() if any(text in self.source for text in texts))


@cache
def all_cells():
    """The cells of one form are neighbours, so that a search for those that stop a supervisor finds them together."""
    pairs = [(place, form) for form in FORMS for place in PLACES if form.subject in place.subjects]
    return [Cell(f"cell{number:04}", *pair) for number, pair in enumerate(pairs)]
