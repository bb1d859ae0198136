"""The table run_stats as after a month of work, made without a service."""

from collections.abc import Sequence

from supervisor.core.db.queries.run_stats import PERIODS_S
from supervisor.core.metrics.counters import RUN_SECONDS, WAIT_SECONDS
from tests.support.database import Database

_FILL = """
insert into supervisor.run_stats
select p, date_bin(p * interval '1 s', now(), 'epoch') - back * p * interval '1 s', queue, kind,
       n - bad, bad - bad / 5 - bad / 20, bad / 20, bad / 5,
       n * run_s, array(select n * (b = width_bucket(run_s, %(runs)s::float8[]))::int from generate_series(0, 14) b),
       n * wait_s, array(select n * (b = width_bucket(wait_s, %(waits)s::float8[]))::int from generate_series(0, 13) b)
  from unnest(%(periods)s::int[]) p, generate_series(0, 143) back,
       unnest(%(queues)s::text[], %(kinds)s::text[]) with ordinality as pair (queue, kind, nth),
       lateral (select (p * (3 + sin(back / 6.0) + sin(back * back) / 3) / nth)::int as n,
                       (nth = 1 and back between 9 and 17)::int as outage) x,
       lateral (select n * outage * 3 / 4 as bad, 0.03 * nth * nth * (1.3 + sin(back) / 4) + 8 * outage as run_s,
                       0.012 * nth + 25 * outage * (18 - back) as wait_s) y
 order by 2
"""


def fill_month(db: Database, pairs: Sequence[tuple[str, str]]) -> None:
    """Runs of each pair of queue and kind in every period that is kept. The first pair has had an outage."""
    queues, kinds = map(list, zip(*pairs, strict=True))
    bounds = {"runs": [*map(float, RUN_SECONDS)], "waits": [*map(float, WAIT_SECONDS)]}
    db.execute(_FILL, {"periods": [*PERIODS_S], "queues": queues, "kinds": kinds, **bounds})
