"""A step's name is found in a workflow's source however the constant is written, so its gather is not compensated."""

import enum
from types import SimpleNamespace
from typing import NamedTuple

from supervisor.core.model.sources import fixed_step_names


class Phase(enum.StrEnum):
    MEMBER = "member"
    VALUE = "value"
    LOCAL = "local"


class Names:
    OF_CLASS = "class"

    @property
    def computed(self):
        raise AssertionError("no code of the application may run")


class Fields(NamedTuple):
    field: str = "field"


NAMES, FIELDS, SPACE = Names(), Fields(), SimpleNamespace(name="instance")


def test_constants_count_as_literals():
    outer = "closure"

    def order(job, unknown):
        local = Phase.LOCAL
        changing = "only a gather"
        job.gather(changing, [])
        changing = unknown
        job.step(changing, print)
        job.step(Phase.MEMBER, print)
        job.step(Phase.VALUE.value, print)
        job.step_transaction(name=Names.OF_CLASS)
        job.step(SPACE.name, print)
        job.step(FIELDS.field, print)
        job.step(NAMES.computed, print)
        job.step(outer, print)
        job.step(local, print)

    assert fixed_step_names(order) == {"member", "value", "class", "instance", "field", "closure", "local"}
