"""The page Jobs: a list with filters and a search, and links to newer and older jobs.

Parameters of the address: the conditions of the filter (control/selection.py), and before or after (a job's id).
"""

from collections.abc import Callable, Mapping
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from starlette.datastructures import QueryParams

from supervisor.control import filter_choices, paging
from supervisor.control.retry_preview import NO_PLAIN_RETRY
from supervisor.control.selection import CONDITIONS, Selection, from_texts, select, status_words
from supervisor.dashboard import job_counts, parameters
from supervisor.dashboard.actions import JOB_COMMANDS
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import PATIENCE_S, SharedAnswers
from supervisor.db.queries import dashboard as dashboard_sql
from supervisor.errors import InvalidJob
from supervisor.features.needs import queries as needs_sql

SIZE: Final = 50
MOST_RUNNING: Final = 200
_MOST_REREAD: Final = 20_000  # a search that reads more jobs is not repeated by itself
_MOST_CHARS: Final = 300
_CHOICES_EVERY_S: Final = 30.0
_NO_TIME_HELPS: Final = ("signal", "message", "jobs")
FILTERS: Final = {condition.address or name: name for name, condition in CONDITIONS.items()}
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


async def page(answers: SharedAnswers, params: Mapping[str, str], *, data_only: bool = False) -> Page:
    """The page with the jobs that match the parameters. With *data_only*, it can be rendered only as JSON."""
    asked = Asked.read(params)
    wanted = asked.selection()
    totals = counts = await job_counts.of_queues(answers, asked.filters)
    is_running = wanted.statuses == ("running",)
    searches = bool(wanted.conditions) if is_running else wanted.narrow
    async with answers.searching() if searches else nullcontext(PATIENCE_S) as patience_s:
        refresh_s: float | None = 2.0
        if is_running:
            found = await answers.read(partial(paging.running, wanted=wanted, limit=MOST_RUNNING))
        else:
            found = await answers.read(
                lambda schema: paging.page(
                    schema, wanted, before=asked.before, after=asked.after, limit=SIZE, patience_s=patience_s
                )
            )
            first = asked.before is None and asked.after is None
            refresh_s = 5.0 if first and not found.stopped and found.looked <= _MOST_REREAD else None
        if wanted.conditions and not data_only:
            missing = [status for status in status_words() if status not in counts]
            totals = counts | await job_counts.of_matches(answers, wanted, missing, found, patience_s)
    data = {"jobs": found.rows, "filter": asked.filters, "counts": counts}
    data |= {name: getattr(found, name) for name in ("older", "newer", "looked", "stopped")}
    if data_only:
        return Page("jobs.html", "Jobs", data)
    ids = [row.id for row in found.rows]
    running = any(row.status == "running" for row in found.rows)
    ended = [row.id for row in found.rows if row.status in ("dead", "cancelled")]
    held = [row.id for row in found.rows if row.waits_for == "need"]
    hints = {
        "needs": await answers.pool.look(needs_sql.of_jobs, held) if held else {},
        "payloads": await answers.pool.look(dashboard_sql.payload_starts, ids, _MOST_CHARS + 1) if ids else {},
        "stuck": {stuck_job.id for stuck_job in await answers.stuck_jobs()} if running else (),
        "renewed": await answers.pool.look(dashboard_sql.with_new_keys, ended) if ended else (),
        "totals": totals,
        "suggested": await _suggested(answers, found),
        "choices": status_words(),
        "names": FILTERS,
        "by": next(iter(wanted.conditions.get("payload_contains", ())), None),
        "most_running": MOST_RUNNING,
        "most_chars": _MOST_CHARS,
    }
    return Page("jobs.html", "Jobs", data, hints | await _commands(answers, asked, found, totals), refresh_s=refresh_s)


async def _suggested(answers: SharedAnswers, found: paging.JobPage) -> dict[str, list[str]]:
    """The values that the fields suggest, including the names on this page, which may be new."""
    known = await answers.shared("choices", _CHOICES_EVERY_S, lambda: answers.read(filter_choices.choices))
    listed = {"kind": {row.kind for row in found.rows}, "queue": {row.queue for row in found.rows}}
    return known | {name: sorted(values.union(known[name])) for name, values in listed.items()}


async def _commands(
    answers: SharedAnswers, asked: Asked, found: paging.JobPage, totals: Mapping[str, str]
) -> dict[str, object]:
    """The template's values that say which commands apply to the filter, and which to each job."""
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
    if hopeless and hopeless == [row.id for row in found.rows if row.status in ("dead", "cancelled")]:
        commands.pop("retry", None)
        if found.is_complete:
            for_all.pop("retry", None)
    spared = {
        "retry": hopeless,
        "reschedule": [row.id for row in found.rows if row.waits_for in _NO_TIME_HELPS],
        "release": await _without_key(answers, [row.id for row in found.rows if row.status == "dead"]),
        "delete": [row.id for row in found.rows if row.status == "running"],
    }
    fitting = {
        row.id: [
            order
            for order, kind in commands.items()
            if row.status in kind.statuses and row.id not in spared.get(order, ())
        ]
        for row in found.rows
    }
    useless = {
        order
        for order in set(for_all).difference(*fitting.values())
        if found.is_complete
        or job_counts.are_zero(totals, for_all[order].statuses)
        or (order == "release" and not await job_counts.may_match(answers, asked.selection(for_all[order].select)))
    }
    return {"commands": commands, "for_all": for_all, "hopeless": hopeless, "fitting": fitting, "useless": useless}


async def _without_key(answers: SharedAnswers, dead: list[int]) -> list[int]:
    """Those of the *dead* jobs that hold no ordering key."""
    if not dead:
        return []
    holding = Selection(("dead",), {"holds_order": True}, among=tuple(sorted(dead)))
    ids, _ = await answers.read(partial(paging.next_batch, wanted=holding, place=paging.Place(max(dead))))
    return [job_id for job_id in dead if job_id not in ids]
