-- Recording causes, in the transaction that creates the jobs, and removing them once the jobs are gone. All are internal.

-- record_enqueue: record that a running job has enqueued the jobs p_ids.
--
-- Params   p_caller: its worker's session, its id, and the label of its step if it is in one, separated by spaces.
--          Nothing is recorded for an unknown session: that job belongs to another database or schema.
create or replace function {schema}.record_enqueue(p_ids bigint[], p_caller text) returns void
language plpgsql {pinned_scans} as $fn$
declare
    c_caller constant text[] := regexp_match(p_caller, '^([0-9]{1,19}) ([0-9]{1,18}) (.*)$');
begin
    insert into {schema}.cause (job_id, parent, type, name)
    select i.id, c_caller[2]::bigint, 'enqueue', nullif(c_caller[3], '') from unnest(p_ids) as i (id)
     where exists (select from {schema}.session s where s.id = c_caller[1]::bigint)
        on conflict do nothing;
end
$fn$;

-- record_causes: record the causes of jobs that the queue has just created, and give the jobs their seeds.
--
-- A job whose seed another job still has keeps the keys of its id.
-- Rights   those of its owner.
create or replace function {schema}.record_causes(
    p_type text, p_name text, p_ticks timestamptz[], p_ids bigint[], p_parents bigint[], p_numbers integer[], p_seeds uuid[]
) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
begin
    with added as (
        insert into {schema}.cause (job_id, parent, type, name, tick, number, seed)
        select n.id, n.parent, p_type, p_name, n.tick, n.number,
               case when not exists (select from {schema}.cause c where c.seed = n.seed offset 0) then n.seed end
          from unnest(p_ids, p_parents, p_ticks, p_numbers, p_seeds) as n (id, parent, tick, number, seed)
            on conflict do nothing
        returning job_id, seed)
    update {schema}.job j set headers = j.headers || jsonb_build_object({seed_header}, j.id || ' ' || a.seed)
      from added a cross join lateral (select x.ctid from {schema}.job x where x.id = a.job_id offset 0) job_row
     where j.ctid = job_row.ctid and a.seed is not null;
end
$fn$;

-- record_failures: record the causes of new failure handlers, and count them in a header of their failed jobs.
--
-- Params   p_type: when_dead or on_failure. p_failed, p_added: the two jobs, in pairs.
create or replace function {schema}.record_failures(p_type text, p_failed bigint[], p_added bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    c_header constant text := {failures_header} || p_type;
    v_new    record;
begin
    with counted as (
        update {schema}.dead_letter d
           set headers = d.headers || jsonb_build_object(c_header, 1 + coalesce(substring(d.headers ->> c_header from '^[0-9]{1,9}$')::integer, 0))
          from unnest(p_failed, p_added) as n (failed, added) where d.id = any (p_failed) and d.id = n.failed
        returning n.added, d.id, (d.headers ->> c_header)::integer as number,
                  coalesce({schema}.own_seed(d.id, d.headers), d.id || ' ' || {schema}.time_text(d.created_at)) as identity)
    select array_agg(c.added) as ids, array_agg(c.id) as parents, array_agg(c.number) as numbers,
           array_agg({schema}.seed_from(concat_ws(' ', p_type, c.number, c.identity))) as seeds
      into v_new from counted c;
    perform {schema}.record_causes(p_type, null, null, v_new.ids, v_new.parents, v_new.numbers, v_new.seeds);
end
$fn$;

-- record_gather: record the causes of the members that a gather has created.
--
-- Params   as in start_gather. The seeds that a worker derives are the same for a repeated gather, so this adds how
--          many gathers the workflow has discarded.
create or replace function {schema}.record_gather(p_id bigint, p_name text, p_number integer, p_members bigint[], p_seeds text[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_discarded bigint := 0;
    v_new       record;
begin
    if exists (select from {schema}.past_step s where s.job_id = p_id) then
        v_discarded := (select count(*) from {schema}.past_step s where s.job_id = p_id and s.kind = 'jobs')
                     + (select count(*) from {schema}.step s where s.job_id = p_id and s.kind = 'jobs' and s.origin = {forgotten_origin});
    end if;
    select array_agg(m.id) as ids, array_agg(p_id) as parents, array_agg(m.nth::integer) as numbers,
           array_agg({schema}.seed_from(nullif(m.seed, '') || ' ' || v_discarded)) as seeds
      into v_new from unnest(p_members, p_seeds) with ordinality as m (id, seed, nth) where m.seed is not null;
    perform {schema}.record_causes('gather', concat(p_name, '#' || nullif(p_number, 1)), null, v_new.ids, v_new.parents, v_new.numbers, v_new.seeds);
end
$fn$;

-- job_of_tick: the job that a schedule has enqueued for this time, if it is still known.
create or replace function {schema}.job_of_tick(p_name text, p_tick timestamptz) returns bigint
language plpgsql stable {pinned_scans} as $fn$
declare
    c_seed constant uuid := {schema}.tick_seed(p_name, p_tick);
begin
    return (select c.job_id from {schema}.cause c where c.seed = c_seed);
end
$fn$;

-- forget_causes: delete the causes of jobs that are gone.
--
-- Of a job that has caused others, the link to its parent stays. Otherwise a command that deletes all descendants of a
-- job in batches would miss the later generations.
create or replace function {schema}.forget_causes(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
begin
    delete from {schema}.cause c
     where c.job_id = any (p_ids) and (c.parent is null or not exists (
           select from {schema}.cause x where x.parent = c.job_id and not (c.is_gone and x.is_gone) offset 0));
    update {schema}.cause c set is_gone = true, type = 'enqueue', name = null, number = null, seed = null, check_at = clock_timestamp() + interval '1 day'
     where c.job_id = any (p_ids);
end
$fn$;

-- prune_causes: check a batch of causes. Those of jobs that are still known are checked again when these may be gone.
--
-- Params   p_keep: as in prune_piece.
create or replace function {schema}.prune_causes(p_keep jsonb, p_limit integer) returns bigint
language plpgsql {pinned_joins} as $fn$
declare
    c_now   constant timestamptz := clock_timestamp();
    c_ids   constant bigint[] := array(
        select c.job_id from {schema}.cause c where c.check_at < c_now order by c.check_at limit p_limit for update skip locked);
    v_known bigint[];
begin
    with ended as (
        select x.id, x.finished_at, {schema}.kept_for(p_keep -> x.status, x.queue, x.kind) as period
          from (select h.id, h.finished_at, 'done' as status, h.queue, h.kind from {schema}.done_jobs(c_ids) h
                 union all select d.id, d.finished_at, d.status, d.queue, d.kind from {schema}.dead_letter d where d.id = any (c_ids)) x),
    postponed as (
        update {schema}.cause c set check_at = k.at
          from (select e.id, greatest(e.finished_at + e.period, c_now) + least(e.period, '1 day') + interval '1 hour' as at  -- whole days go
                  from ended e
                 union all
                select j.id, c_now + least(greatest(c_now - j.created_at, '1 hour'), '7 days') from {schema}.job j where j.id = any (c_ids)) k
         where c.job_id = k.id
        returning c.job_id)
    select array(table postponed) into v_known;
    perform {schema}.forget_causes(array(select unnest(c_ids) except select unnest(v_known)));
    return cardinality(c_ids);
end
$fn$;
