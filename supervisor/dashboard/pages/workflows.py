"""The page Workflows: for each kind, where its workflows wait, where they fail, and which steps are slow.

Parameters of the address: kind (only this one).
"""

from collections.abc import Mapping
from functools import partial
from typing import Final

from supervisor.core.control.workflow_summary import COUNTED_STATUSES, format_count, read_summaries, summary_document
from supervisor.dashboard import parameters
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers

_TTL_S: Final = 5.0
_REFRESH_S: Final = 10.0


async def page(answers: SharedAnswers, params: Mapping[str, str]) -> Page:
    """The page with the summary of each kind, or of the one in the parameters."""
    kind = parameters.text(params, "kind")
    read = partial(answers.read_long_operation, partial(read_summaries, kind=kind))
    summaries = await answers.read_cached(f"workflows {kind!r}", _TTL_S, read)
    data = {"filter": {"kind": kind}, "workflows": [summary_document(summary) for summary in summaries]}
    hints = {"summaries": summaries, "statuses": COUNTED_STATUSES, "format_count": format_count}
    return Page("workflows.html", "Workflows", data, hints, refresh_s=_REFRESH_S)
