"""Ordering, concurrency limits, rate limits and fair scheduling by key.

These are the options `ordering_key`, `concurrency_key`, `rate_key` and `fair_key`. The database does nearly all of it.
Start with sql/gates.sql. A *gate* is a condition that blocks a queued job. In stored names, `mark` means the
*baseline* of a key (sql/bounds.sql).

Always true: a blocked job is parked where claims do not read it, so jobs without keys pay nothing for this feature.

Elsewhere: arguments in braces in a key (core/model/keys.py); unique keys (core/db/schema/functions/029_unique_keys.sql,
sql/successors.sql); the timers that recheck a gate (service/parent/maintenance/timers.py); counting blocked jobs
(core/db/queries/gates.py).
"""
