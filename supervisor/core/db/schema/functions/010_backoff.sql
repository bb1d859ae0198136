-- Exponential backoff for retries.

-- backoff: how long a job waits before its next run.
--
-- Params   attempts: failures so far (at least 1). base_s, cap_s: seconds, at least 0.
-- Returns  least(cap, base * 2^attempts), with the jitter of model/backoff.py. The exponent and the base are capped
--          first, so no input can overflow. A cap above 30 days, or NaN, is treated as 30 days.
create or replace function {schema}.backoff(attempts integer, base_s float8, cap_s float8) returns interval
language sql volatile as $fn$
    select make_interval(secs => least(c.cap, least(c.cap, greatest(base_s, 0)) * power(2::float8, least(attempts, 62)))
                                 * {jitter})
      from (select least(greatest(cap_s, 0), 30 * 86400)) as c (cap)
$fn$;
