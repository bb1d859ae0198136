"""The page Jobs: a list with filters and a search, and links to newer and older jobs. It says how many it has searched.

Parameters of the address: the conditions of the filter (control/selection.py), and before or after (a job's id).
"""

from collections.abc import Callable, Mapping
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from starlette.datastructures import QueryParams

from supervisor.control import paging
from supervisor.control.retry_preview import NO_PLAIN_RETRY
from supervisor.control.selection import CONDITIONS, Selection, from_texts, select, status_words
from supervisor.dashboard import backlog, parameters
from supervisor.dashboard.actions import JOB_COMMANDS
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.pages.queues import known
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import PATIENCE_S, SharedAnswers
from supervisor.db.queries import dashboard as dashboard_sql
from supervisor.db.queries import status as status_sql
from supervisor.db.queries.backlog import BacklogSize
from supervisor.errors import InvalidJob
from supervisor.runtime.formatting import count

SIZE: Final = 50
MOST_RUNNING: Final = 200
_MOST_REREAD: Final = 20_000  # a search that reads more jobs is not repeated by itself
_COUNTS_EVERY_S: Final = 1.0
_ENDED_EVERY_S: Final = 10.0
_NO_TIME_HELPS: Final = ("signal", "message", "jobs")
FILTERS: Final = {one.address or name: name for name, one in CONDITIONS.items()}
"""The name of each condition, by its name in addresses."""


@dataclass(frozen=True, slots=True)
class Asked:
    """The parameters of the address. `filters` has those that choose the jobs, as texts."""

    filters: Mapping[str, str | None]
    before: int | None
    after: int | None

    @classmethod
    def read(cls, params: Mapping[str, str]) -> "Asked":
        """Read and check the parameters. Raises RequestRefused for an invalid one."""
        if isinstance(params, QueryParams):  # each value of a repeated parameter counts, as on the command line
            many = (address for address, name in FILTERS.items() if CONDITIONS[name].many)
            params = {**params, **{address: ",".join(filter(None, params.getlist(address))) for address in many}}
        filters = {
            address: parameters.text(params, address, exact=CONDITIONS[name].exact) for address, name in FILTERS.items()
        }
        filters["status"] = (filters["status"] or "").lower()
        asked = cls(filters, parameters.number(params, "before"), parameters.number(params, "after"))
        asked.selection()
        return asked

    def selection(self, select: Callable[..., Selection] = select) -> Selection:
        """What *select* makes of the filters. Raises RequestRefused."""
        try:
            texts = {name: self.filters[address] or None for address, name in FILTERS.items()}
            return select(from_texts(texts), any_name=True)
        except InvalidJob as error:
            raise RequestRefused(400, f"{CONDITIONS[error.field].address or error.field} {error.reason}") from None


async def page(answers: SharedAnswers, params: Mapping[str, str]) -> Page:
    """The page with the jobs that match the parameters."""
    asked = Asked.read(params)
    wanted = asked.selection()
    refresh_s: float | None = 2.0
    if wanted.statuses == ("running",):
        found = await answers.read(partial(paging.running, wanted=wanted, limit=MOST_RUNNING))
    else:
        async with answers.searching() if wanted.narrow else nullcontext(PATIENCE_S) as patience_s:
            found = await answers.read(
                lambda schema: paging.page(
                    schema, wanted, before=asked.before, after=asked.after, limit=SIZE, patience_s=patience_s
                )
            )
        first = asked.before is None and asked.after is None
        refresh_s = 5.0 if first and not found.stopped and found.looked <= _MOST_REREAD else None
    ids = [row.id for row in found.rows]
    running = any(row.status == "running" for row in found.rows)
    ended = [row.id for row in found.rows if row.status in ("dead", "cancelled")]
    commands = {}
    for order, kind in JOB_COMMANDS.items():
        with suppress(RequestRefused):  # it cannot change jobs with this status
            asked.selection(kind.select)
            commands[order] = kind
    if asked.filters["waits_for"] in _NO_TIME_HELPS:
        commands.pop("reschedule", None)
    if not asked.filters["compensation"]:
        commands.pop("compensate", None)
    hopeless = [row.id for row in found.rows if row.status == "dead" and row.reason in NO_PLAIN_RETRY]
    for_all = dict(commands)
    if hopeless and hopeless == ended:
        commands.pop("retry", None)
        if found.older is None and found.newer is None:
            for_all.pop("retry", None)
    return Page(
        "jobs.html",
        "Jobs",
        {"jobs": found.rows, "filter": asked.filters, "counts": await _counts(answers, asked.filters)}
        | {name: getattr(found, name) for name in ("older", "newer", "looked", "stopped")},
        {
            "payloads": await answers.pool.look(dashboard_sql.payload_starts, ids) if ids else {},
            "stuck": {one.id for one in await answers.stuck_jobs()} if running else (),
            "renewed": await answers.pool.look(dashboard_sql.with_new_keys, ended) if ended else (),
            "commands": commands,
            "for_all": for_all,
            "hopeless": hopeless,
            "choices": status_words(),
            "fields": [(address, name, CONDITIONS[name]) for address, name in FILTERS.items() if name != "status"],
            "by": next(iter(wanted.conditions.get("payload_contains", ())), None),
            "most_running": MOST_RUNNING,
        },
        refresh_s=refresh_s,
    )


async def _counts(answers: SharedAnswers, filters: Mapping[str, str | None]) -> dict[str, str]:
    """The number of jobs of each status, in words. Those that are not known for these *filters* are missing."""
    if any(value for name, value in filters.items() if name not in ("status", "queue")):
        return {}
    queue = filters["queue"]
    await answers.report_viewer()
    queues = await answers.shared("counts", _COUNTS_EVERY_S, lambda: known(answers))
    depths = [one for one in queues.depths if queue in (None, one.queue)]
    counts = {"queued": f"{backlog.size_words(BacklogSize.of(*depths))} due"}
    for status in ("scheduled", "waiting", "running", "dead"):
        at_least = any(status in one.at_least or getattr(one, status) is None for one in depths)
        counts[status] = count(sum(getattr(one, status) or 0 for one in depths), at_least)
    if queue is None:
        counts["running"] = count(sum(worker["running"] for one in queues.supervisors for worker in one["workers"]))
        # This reads every day of the history. If one of them is locked, the list does not wait for it.
        if ended := await answers.soon("ended", _ENDED_EVERY_S, partial(answers.pool.look, status_sql.ended), 1.0):
            counts |= {name: count(getattr(ended, name), name in ended.at_least) for name in ("done", "cancelled")}
    return counts
