"""The fields of this package's own models that count in the digest of a step's arguments.

A failure handler may pass its `Ended` to a step. If a release changed that digest, a replay after an upgrade or a
rollback would find different arguments. So these lists are closed: a new field is not added to them.
"""

from typing import Any, Final

from supervisor.core.model.ended import Ended, EndedJob, EndedStep
from supervisor.core.model.inherited import MARKERS
from supervisor.core.model.new_job import NewJob
from supervisor.core.model.payload import encode_headers

_ADDED_IN_0_8: Final = frozenset({"ended_s", "members"})
DIGESTED_FIELDS: Final[dict[type, frozenset[str]]] = {
    Ended: frozenset(
        {"id", "kind", "status", "reason", "error", "payload", "kept_steps", "unfinished", "gathers", "jobs"}
    ),
    EndedJob: frozenset({"id", "kind", "status", "result"}),
    EndedStep: frozenset({"name", "value", "number", "item", "interrupted", "has_compensation"}) | _ADDED_IN_0_8,
}


class OwnFields:
    """Selects the fields for one digest.

    Attributes:
        differs_in_0_7: Whether a field was met that release 0.7.0 did not have.
        as_0_7: Leave those fields out.
    """

    differs_in_0_7 = False
    as_0_7 = False

    def select(self, model: type, fields: dict[str, Any]) -> dict[str, Any]:
        """Return those *fields* of an instance of *model* that count. *model* is a key of DIGESTED_FIELDS."""
        names = DIGESTED_FIELDS[model].intersection(fields)
        self.differs_in_0_7 |= not names.isdisjoint(_ADDED_IN_0_8)
        return {name: fields[name] for name in (names - _ADDED_IN_0_8 if self.as_0_7 else names)}


def digested_headers(job: NewJob) -> str:
    """The headers of *job* as they were given. Release 0.8.0 neither added markers to them nor removed any."""
    is_marked = any(name in job.headers_json or name in (job.headers or ()) for name in MARKERS)
    return encode_headers(job.headers) if is_marked else job.headers_json
