"""Adds the workers' metric counters to the tables `tally` and `run_stats` (for charts) and `rare_event` (for alerts).

This costs the workers nothing extra. If no run has started or finished, nothing is sent.

    sample_counters  every few seconds: assign the counters' increase since the last call to the current minute
    write            add these counts in one transaction; if that fails, keep them for the next write

Always true: nothing is counted twice. If the reply to a commit is lost, the transaction's status is queried before
anything more is added. Memory is bounded during an outage: above MAX_BUFFERED_ROWS rows, the oldest are merged into one
minute, which loses time resolution but no counts.

Two things can be missing: the last few seconds of a supervisor that was killed, and the runs that its orphaned workers
still finished.

Elsewhere: the counters (core/metrics/page.py); the statements (core/db/queries/parent.py, run_stats.py); when this runs
(metrics_refresh.py).
"""

from collections import Counter, defaultdict
from collections.abc import Callable, ItemsView, Mapping
from pathlib import Path
from typing import Final

from supervisor.core import metrics
from supervisor.core.db.connections.link import in_transaction
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.db.queries import run_stats
from supervisor.core.db.queries.run_stats import MINUTE_S, DurationHistogram, Stats
from supervisor.core.db.queries.worker import Connection
from supervisor.core.runtime.clock import DbClock
from supervisor.errors import DatabaseUnavailable

MAX_BUFFERED_ROWS: Final = 5_000
_ROUNDING: Final = 1e-6  # float sums vary by less than this with the order in which files are read

# The tally counts all of these uncharged requeues as "released".
_EVENTS: Final = {"suspect": "released", "interrupted": "released", "unknown": "released"}

type Figure = tuple[str, str, str, str]
"""Queue, kind, and what is counted: "end" and an outcome; or "run" or "wait", and "sum" or the bound of a bucket.
Or "rare" and an event; then the detail of the event takes the place of the kind."""
type _Rows = dict[tuple[int, str, str], Stats]  # by minute, queue and kind


def counted_runs(directory: Path) -> dict[Figure, float]:
    """Return the totals in the metrics files in *directory*, since the supervisor started."""
    totals: dict[Figure, float] = defaultdict(float)

    def read(name: str, *labels: str) -> ItemsView[tuple[str, ...], float]:
        return metrics.totals(directory, f"supervisor_{name}", "queue", *labels).items()

    for (queue, kind, outcome), count in read("jobs_total", "kind", "outcome"):
        totals[queue, kind, "end", outcome] = count
        if outcome == "interrupted":
            totals[queue, kind, "rare", "interruptions"] = count
    for (signal,), count in metrics.totals(directory, "supervisor_crashes_total", "signal").items():
        totals["", signal, "rare", "crashes"] = count
    for event in ("reaped", "leases_lost", "unknown_kinds", "log_lines_dropped"):
        totals["", "", "rare", event] = sum(metrics.totals(directory, f"supervisor_{event}_total").values())
    for (queue,), count in read("released_total"):
        totals[queue, metrics.OTHER_LABEL, "end", "released"] += count
    for category in ("run", "wait"):
        for (queue, kind, bound), count in read(f"job_{category}_seconds_bucket", "kind", "le"):
            totals[queue, kind, category, bound] = count
        for (queue, kind), seconds in read(f"job_{category}_seconds_sum", "kind"):
            totals[queue, kind, category, "sum"] = seconds
    return totals


def _as_stats(category: str, label: str, amount: float) -> Stats:
    if category == "rare":
        return Stats(rare_events={label: round(amount)})
    if category == "end":
        return Stats({_EVENTS.get(label, label): round(amount)})
    times = DurationHistogram(amount) if label == "sum" else DurationHistogram(buckets={float(label): round(amount)})
    return Stats(run=times) if category == "run" else Stats(wait=times)


class Throughput:
    """The counts that are not in the tables yet.

    Args:
        totals: Returns what `counted_runs` does. Called from any thread.
        clock: The database's clock.
        name: The name of this supervisor.
    """

    def __init__(
        self,
        link: AnyLink,
        schema: str,
        *,
        totals: Callable[[], Mapping[Figure, float]],
        clock: DbClock,
        name: str = "",
    ) -> None:
        self._link = link
        self._schema = schema
        self._totals = totals
        self._clock = clock
        self._name = name
        self._last_totals: dict[Figure, float] = {}
        self._kept: _Rows = {}  # the buffer of counts that are not written yet
        self._in_doubt: tuple[str, _Rows] | None = None

    def sample_counters(self) -> None:
        """Buffer the counters' increase since the last call."""
        minute = int(self._clock.now()) // MINUTE_S * MINUTE_S
        rows: _Rows = defaultdict(Stats)
        for figure, total in self._totals().items():
            increase = total - self._last_totals.get(figure, 0.0)
            if increase > _ROUNDING:
                self._last_totals[figure] = total
                queue, kind, category, label = figure
                rows[minute, queue, kind] += _as_stats(category, label, increase)
        self._add_to_buffer(rows)

    def _add_to_buffer(self, rows: _Rows) -> None:
        for row, stats in rows.items():
            self._kept[row] = self._kept.get(row, Stats()) + stats
        if len(self._kept) > MAX_BUFFERED_ROWS:
            older = sorted(self._kept)[: len(self._kept) // 2]
            merged_minute = older[-1][0]
            for row in older:
                merged = (merged_minute, *row[1:])
                self._kept[merged] = self._kept.pop(row) + self._kept.get(merged, Stats())

    async def write(self) -> None:
        """Add the counts to the tables. Raises DatabaseUnavailable or DatabaseError; then they are kept."""
        if self._in_doubt is not None:
            await self._resolve_in_doubt()
        if self._in_doubt is not None or not self._kept:
            return
        rows, self._kept = self._kept, {}
        xid: str | None = None
        ended: Counter[parent_sql.TallyRow] = Counter()
        rare: Counter[tuple[str, str]] = Counter()
        for (minute, queue, detail), stats in rows.items():
            rare.update({(event, detail): count for event, count in stats.rare_events.items()})
            ended.update({(minute, queue, event): count for event, count in stats.outcome_counts.items()})

        async def apply(conn: Connection) -> None:
            nonlocal xid
            xid = await parent_sql.transaction_id(conn, self._schema)
            await parent_sql.add_tally(conn, self._schema, ended)
            await run_stats.add(conn, self._schema, rows)
            await run_stats.add_rare_events(conn, self._schema, self._name, rare)

        try:
            await self._link.call(lambda conn: in_transaction(conn, apply))
        except BaseException as error:
            refused = not isinstance(error, DatabaseUnavailable) and isinstance(error, Exception)
            if refused or xid is None:
                self._add_to_buffer(rows)
            else:
                self._in_doubt = (xid, rows)
            raise

    async def _resolve_in_doubt(self) -> None:
        """Find out whether the transaction whose reply was lost has committed."""
        assert self._in_doubt is not None
        xid, rows = self._in_doubt
        status = await self._link.call(lambda conn: parent_sql.transaction_status(conn, self._schema, xid))
        if status == "in progress":
            return
        self._in_doubt = None
        if status == "aborted":
            self._add_to_buffer(rows)
