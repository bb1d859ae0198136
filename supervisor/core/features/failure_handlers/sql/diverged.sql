-- Which dead workflows wait for other code. Only an order's own fate starts its compensation, and a refusal by the engine
-- says nothing about the order. held.sql acts on these answers.
--
-- In job_after, `child` waits for `parent`. So in a link of a gather, `child` is the workflow, and `parent` is one of
-- its child jobs.

-- has_diverged: whether a job is dead because the deployed code cannot continue it. Internal.
--
-- That is so if the engine refused its code or a value (any InvalidStep, its arguments or its result), if its replay
-- raised before a recorded step, if no worker accepted it, or if its handler failed while one of its child jobs had
-- diverged. A handler may turn JobsFailed into any other error.
-- Deadline  If it passed while the job was waiting for another attempt, the last run decides. A claim that only
--           noticed the deadline is not a run.
create or replace function {schema}.has_diverged(p_id bigint) returns boolean
language plpgsql stable {pinned_joins} as $fn$
begin
    return exists (
        with recursive dead (id, reason, entry, previous) as (
            select d.id, d.reason, d.errors -> -1, d.errors -> -2 from {schema}.dead_letter d where d.id = p_id
             union
            select d.id, d.reason, d.errors -> -1, d.errors -> -2
              from dead w
             cross join lateral (select l.parent from {schema}.job_after l
                                  where l.child = w.id and l.failed = 'gather' offset 0) l
             cross join lateral (select x.* from {schema}.dead_letter x where x.id = l.parent offset 0) d
             where w.reason in ('jobs', 'cancel', 'handled', 'attempts', 'no_retry'))
        select from dead d
         cross join lateral (
               select case when d.reason = 'deadline' and d.entry ->> 'event' = 'expired'
                                and (d.entry ->> 'claims')::bigint - num_nonnulls(d.entry ->> 'began')
                                    = (d.previous ->> 'claims')::bigint then d.previous end) e (last_run)
         where d.reason in ('step', 'payload', 'result', 'unknown_kind', 'no_key') or d.entry ? 'diverged_child'
            or d.reason in ('attempts', 'no_retry', 'deadline') and d.entry ? 'diverged'
            or e.last_run ? 'diverged' or e.last_run ->> 'event' = 'unknown');
end
$fn$;

-- note_diverged_children: record which of these dead workflows have failed because a child job had diverged. That stays
-- true when the child job is retried or deleted. Internal; called by bury_jobs.
--
-- Rights   those of its owner: a worker may not update dead_letter.
create or replace function {schema}.note_diverged_children(p_ids bigint[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
begin
    update {schema}.dead_letter d set errors = jsonb_set(d.errors, array['-1', 'diverged_child'], 'true')
     where d.id = any (array(select i.id from unnest(p_ids) as i (id)
                              where {seam.has_diverged_child(i.id)} and {schema}.has_diverged(i.id)));
end
$fn$;

-- must_hold: whether the when_dead job of a job that has just moved to dead_letter waits for a person. Internal.
create or replace function {schema}.must_hold(p_id bigint) returns boolean
language plpgsql stable {pinned_joins} as $fn$
begin
    return exists (select from {schema}.dead_letter d join {schema}.follow_up f on f.kind = d.kind
                    where d.id = p_id and d.status = 'dead' and f.job ? 'job')
           and exists (select from {schema}.step s where s.job_id = p_id) and {schema}.has_diverged(p_id);
end
$fn$;

-- held_compensation: the compensation job that waits for a decision about the workflow p_id, or null. Internal.
create or replace function {schema}.held_compensation(p_id bigint) returns bigint
language plpgsql stable {pinned_joins} as $fn$
begin
    return (select {schema}.pending_follow_up(d.headers) from {schema}.dead_letter d where d.id = p_id and {is_held});
end
$fn$;

-- waits_for_code: whether a dead workflow can resume where it stopped, once the right code is deployed. Internal.
create or replace function {schema}.waits_for_code(p_id bigint) returns boolean
language plpgsql stable {pinned_joins} as $fn$
begin
    return exists (
        select from {schema}.dead_letter d
         where d.id = p_id
           and case when d.headers ? {when_dead_header} then {is_held}
                    else exists (select from {schema}.step s where s.job_id = p_id) and {schema}.has_diverged(p_id) end);
end
$fn$;
