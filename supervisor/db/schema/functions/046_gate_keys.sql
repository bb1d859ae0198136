-- The gates of an ordering_key and of a concurrency_key. What holds for all gates: 046_gate.sql.

-- pass_order: admit the next job of an ordering_key, if no job holds the key. The caller has locked the key.
--
-- Order    by id, among the committed jobs. A job holds the key if it is admitted, if it is at a later gate, or if it
--          is dead and keeps the key.
-- Returns  the ids that were admitted, here and in the next functions. If the next job's row is locked, no other job
--          may go before it; a note causes another check.
-- Index    gated_order_held and gated_order_waiting. The other gates have similar indexes.
create or replace function {schema}.pass_order(p_key text) returns bigint[]
language plpgsql {pinned_joins} set enable_sort = off as $fn$
declare
    v_id bigint;
begin
    select g.job_id into v_id from {schema}.gated g
     where g.ordering_key = p_key and g.gate = {order_gate}
       and not exists (
           select from {schema}.gated h
            where h.ordering_key = p_key
              and (h.gate is null or h.gate in ({after_order_gate}) or (h.gate = {dead_gate} and h.ordering_hold)))
     order by g.job_id limit 1;
    if v_id is null or not {schema}.hold_row(v_id, {order_gate}, p_key) then
        return '{}';
    end if;
    return {schema}.advance(array[v_id], {order_gate});
end
$fn$;

-- release_order: free the ordering_keys that dead jobs hold, so that the next jobs can run. A command of operators, for
-- jobs that will not be retried.
--
-- Returns  the ids that held a key.
-- Rights   those of its owner, as retry_job.
create or replace function {schema}.release_order(p_ids bigint[]) returns setof bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_ids  bigint[];
    v_keys text[];
begin
    -- Lock the row of dead_letter first, as a retry does.
    perform from {schema}.dead_letter d where d.id = any (p_ids) order by d.id for update;
    with free as (
        update {schema}.gated g set ordering_hold = false
         where g.job_id = any (p_ids) and g.gate = {dead_gate} and g.ordering_hold and g.ordering_key is not null
        returning g.job_id, g.ordering_key)
    select array_agg(f.job_id order by f.job_id), array_agg(f.ordering_key) into v_ids, v_keys from free f;
    perform {schema}.freed(v_keys, null);
    return query select unnest(v_ids);
end
$fn$;

-- pass_concurrency: admit as many jobs of a concurrency_key as there is room for, by the limit of each job. Jobs that
-- have been due for the longest time come first, and those with a fair_key take turns (052_turns.sql). The caller has
-- locked the key.
create or replace function {schema}.pass_concurrency(p_key text) returns bigint[]
language plpgsql {pinned_joins} set enable_sort = off as $fn$
declare
    v_now  timestamptz := clock_timestamp();
    v_held bigint;
    v_ids  bigint[] := '{}';
    v_met  bigint[] := '{}';  -- the jobs with a fair_key that were tried
    v_turn {schema}.gated;
    r      {schema}.gated;
begin
    select count(*) into v_held from {schema}.gated g
     where g.concurrency_key = p_key and (g.gate is null or g.gate in ({after_concurrency_gate}));
    for r in
        select g.* from {schema}.gated g
         where g.concurrency_key = p_key and g.gate = {concurrency_gate} and g.due_at <= v_now
         order by g.due_at, g.job_id
    loop
        if r.fair_key is not null then
            if v_met = '{}' then
                perform {schema}.deal_turns({concurrency_gate}, p_key, v_now);
            end if;
            v_turn := {schema}.next_turn({concurrency_gate}, p_key, v_met);
            r := case when v_turn.job_id is null then r else v_turn end;
            continue when r.job_id = any (v_met);
            v_met := v_met || r.job_id;
        end if;
        exit when v_held >= r.concurrency_limit;
        if cardinality(v_ids) >= 100 then
            insert into {schema}.gate_note (at, gate, key) values (clock_timestamp(), {concurrency_gate}, p_key);
            exit;
        end if;
        if {schema}.hold_row(r.job_id, {concurrency_gate}, p_key) then
            v_ids := v_ids || r.job_id;
            v_held := v_held + 1;
        end if;
    end loop;
    return case when v_ids = '{}' then v_ids else {schema}.advance(v_ids, {concurrency_gate}) end;
end
$fn$;
