-- The check that a run still holds its job. Every function that writes for a workflow's run begins with it.

-- lock_runs: lock the rows of running jobs, and flag them as having steps. Internal.
--
-- Params   parallel arrays of runs, which may repeat. p_progress: a step has succeeded, so the counts of attempts and
--          crashes are reset and this run becomes the first attempt.
-- Returns  the array positions of the runs that the session still holds; null if there are none or the session is
--          closed.
-- Locks    the rows, in the order of ids.
create or replace function {schema}.lock_runs(p_session bigint, p_ids bigint[], p_claims bigint[], p_progress boolean[])
returns integer[]
language plpgsql {pinned_joins} as $fn$
declare
    v_held    integer[];
    v_changed bigint[];  -- jobs that had no steps until now, plus v_anew
    v_anew    bigint[];  -- jobs whose attempts and crashes are reset
begin
    select array_agg(r.place), array_agg(r.id) filter (where j.gated is not true or r.progress and j.charged),
           array_agg(r.id) filter (where r.progress and j.charged)
      into v_held, v_changed, v_anew
      from (select n.id, n.claims, n.progress, n.place::integer
              from unnest(p_ids, p_claims, p_progress) with ordinality as n (id, claims, progress, place) order by n.id) r
     cross join lateral (
           select x.gated, x.attempts > 1 or x.crashes > 0 as charged from {schema}.job x
            where x.id = r.id and x.lease = p_session and x.claims = r.claims
              for no key update) j
     where exists (select from {schema}.session s where s.id = p_session and s.closed_at is null);
    if v_changed is not null then
        update {schema}.job j
           set gated = true,
               attempts = case when j.id = any (v_anew) then least(j.attempts, 1) else j.attempts end,
               crashes = case when j.id = any (v_anew) then 0 else j.crashes end
         where j.id = any (v_changed);
    end if;
    return v_held;
end
$fn$;
