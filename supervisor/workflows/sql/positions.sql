-- Where a workflow is: the steps in which it waits, or the step at which it has failed.
--
-- What must hold   The filter `step` and the summary of workflows use the same definitions, so that each count of the
--                  summary equals the list that it links to.
-- Rights           those of the caller.

-- cut_name: the name of a step without its id, by the rule of core/model/step_names.py. Internal; inlined.
create or replace function {schema}.cut_name(p_name text, p_kind text) returns text
language sql immutable as $fn$
    select case when p_name !~ '[0-9:]' then p_name else regexp_replace(
               regexp_replace(p_name, case when p_kind in ('signal', 'message') then '[0-9].*' else {id_in_step} end, '#'),
               ':.*', ':*') end
$fn$;

-- failed_step: the last step of a dead workflow that has failed or is in doubt, if any. Internal; inlined.
--
-- Params   p_died_at: when the job ended. Its compensation may have moved the step to past_step since then.
-- Index    step_pkey, past_step_pkey.
create or replace function {schema}.failed_step(p_id bigint, p_died_at timestamptz)
returns table (name text, kind text, place integer)
language sql stable as $fn$
    select s.name, s.kind, s.place
      from (select x.name, x.kind, x.place, x.state, x.seen from {schema}.step x where x.job_id = p_id
             union all
            select x.name, x.kind, x.place, x.state, x.seen from {schema}.past_step x
             where x.job_id = p_id and x.left_at >= p_died_at) s
     where s.state in ('failed', 'begun') and s.kind <> 'branch' and s.seen is distinct from {abandoned}
     order by s.place desc
     limit 1
$fn$;
