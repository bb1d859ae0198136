-- The SQL for keys and gates that is pasted into core functions (core/db/schema/functions/seams.sql).


-- prepare_job(): compute a new job's row for `gated`, and its position by its fair_key.
--
-- Uses     the variables of add_job. Sets v_gate, v_place and p.run_at.
if v_gated then
    v_gate := row(null, null, p.run_at, p.ordering_key, coalesce(p.on_dead = 'hold', false), p.concurrency_key, p.concurrency_limit,
                  p.rate_key, p.rate_limit, p.rate_period, p.rate_cost, null, null, null, null);
end if;
-- Compute the fair position first. Moving the job later leaves a dead index entry for later enqueues to read.
if p.fair_key is not null and not v_gated and p.run_at <= p.created_at then
    if p.on_conflict = any ({replacing}) then
        v_holders := {schema}.unique_holders(p.unique_key);
    end if;
    v_place := ({schema}.turn_places(array[p.queue], array[p.priority], array[p.fair_key], array[p.fair_weight], v_holders, null))[1];
    p.run_at := v_place;
end if;


-- place_many(): compute the fair positions of a bulk enqueue before its insert.
--
-- Uses     the variables of enqueue_many. Sets v_places. v_has.turns says whether any job has a fair_key.
if v_has.turns and v_has.keyed = 0 then  -- with unique keys, some jobs may yet be skipped
    select {schema}.turn_places(array_agg(n.queue), array_agg(n.priority), array_agg(n.key), array_agg(n.fair_weight), '{}', null)
      into v_places
      from (select n.queue, n.priority, n.fair_weight,
                   case when n.run_at <= v_now and not n.gated then n.fair_key end as key
              from {schema}.new_jobs(enqueue_many.jobs, case when v_each ? 'fair_key' then v_each - 'payload' else v_each end, v_now) n
             order by n.ord) n;
end if;


-- add_gates_many(): put the jobs that the set-based inserts created at their first gates.
--
-- Uses     the variables of enqueue_many.
if v_has.gates then
    declare
        v_gates    {schema}.gated[];
        v_children bigint[];
        v_parents  bigint[];
        v_failed   text[];
    begin
        select array_agg(row(v_ids[n.ord], null, n.run_at, n.ordering_key, coalesce(n.on_dead = 'hold', false), n.concurrency_key,
                             n.concurrency_limit, n.rate_key, n.rate_limit, n.rate_period, n.rate_cost, null, null, null, null)::{schema}.gated
                         order by n.ord)
          into v_gates
          from {schema}.new_jobs(enqueue_many.jobs, v_each, v_now) n
         where n.gated and (n.unique_key is null or not v_one_by_one and v_result_ids[n.ord] = v_ids[n.ord]);
        if v_gates is not null then
            select coalesce(array_agg(l.child), '{}'), coalesce(array_agg(l.parent), '{}'), coalesce(array_agg(l.failed), '{}')
              into v_children, v_parents, v_failed
              from (select distinct v_ids[n.ord] as child, a.id as parent, coalesce(n.after_failed, 'hold') as failed
                      from {schema}.new_jobs(enqueue_many.jobs, v_each, v_now) n
                     cross join lateral unnest(n.after) as a (id)
                     where v_after is not null and (n.unique_key is null or not v_one_by_one and v_result_ids[n.ord] = v_ids[n.ord])) l;
            perform {schema}.add_gated_many(v_gates, v_children, v_parents, v_failed);
        end if;
    end;
end if;


-- place_remaining(): give fair positions to the jobs of a bulk enqueue that place_many could not place.
--
-- Uses     the variables of enqueue_many.
if v_places is not null then
    perform {schema}.await_place(v_places);
end if;
if v_has.turns and (v_places is null or '-infinity' = any (v_places)) then
    -- add_job placed its due jobs in unique key order, so place them again by id. Later jobs already have timers.
    perform {schema}.take_turns(array_agg(v_result_ids[n.ord]))
       from {schema}.new_jobs(enqueue_many.jobs, v_each, v_now) n
      where n.fair_key is not null and not n.gated and coalesce(v_places[n.ord], '-infinity') = '-infinity'
        and (v_result_ids[n.ord] = v_ids[n.ord] or n.on_conflict = 'replace' and not n.headers ? {due_by_header})
        and (n.unique_key is null or not v_one_by_one or n.run_at <= v_now)
     having count(*) > 0;
end if;


-- offer_admitted(): let the claim take the admitted jobs while they are parked, or else unpark them.
--
-- Uses     the variables of work. Sets v_rows, v_row_lanes and v_last, or reads the clock again.
if v_admitted <> '{}' then
    if v_configured is null then
        v_parked := {schema}.claimable_parked(v_admitted, p_queues, p_priorities, p_mark_at, p_mark_id, p_foreign, v_floor, v_now);
        v_rows := v_parked.tids;
        v_row_lanes := v_parked.lanes;
    end if;
    if v_rows is null then
        perform {schema}.unpark(v_admitted, null);
        v_now := clock_timestamp();
    else
        v_last := v_row_lanes[1];
    end if;
end if;


-- announce_admitted(): unpark the admitted jobs that the claim did not take, and wake other workers for them.
--
-- Uses     the variables of work.
if v_admitted <> '{}' and v_admitted is distinct from v_ids then  -- `<@` would take quadratic time
    v_admitted := array(select unnest(v_admitted) except select unnest(v_ids));
    if v_admitted <> '{}' then
        if v_rows is not null then
            perform {schema}.unpark(v_admitted, null);
        end if;
        perform {schema}.announce_admitted(v_admitted);
    end if;
end if;


-- drop_blocked_unique_keys(ids): clear the unique_key of each job to retry whose key's holder waits for that job.
--
-- If the holder waits for it through an ordering_key or `after`, neither job could ever run.
update {schema}.dead_letter d set unique_key = null
 where d.id = any ($ids) and exists (
       select from {schema}.job j
         join lateral (select x.* from {schema}.gated x where x.job_id = j.id offset 0) w on w.gate in ({parents_gate}, {order_gate})
        where j.unique_key = d.unique_key
          and (exists (select from {schema}.gated g where g.job_id = d.id and g.gate = {dead_gate} and coalesce(g.ordering_hold, false)
                                                      and g.ordering_key = w.ordering_key offset 0)
               or exists (select from {schema}.job_after l where l.parent = d.id and l.child = j.id and l.failed = 'hold' offset 0))
       offset 0);


-- check_gates(): check the gates whose timers are due, in the order of the gates, and unpark the admitted jobs.
--
-- Uses     the variables of pass_notes.
declare
    v_gate        integer;
    v_keys        text[];
    v_locked_keys text[];
    v_key         text;
begin
    foreach v_gate in array array[{gates}] loop
        v_keys := array(
            select distinct split_part(n.key, ':', 1) from unnest(v_gates, v_timer_keys) as n (gate, key)
             where n.gate = {parents_gate} and v_gate = {parents_gate}
            union
            select n.key from unnest(v_gates, v_timer_keys) as n (gate, key) where n.gate = v_gate and v_gate <> {parents_gate});
        continue when v_keys = '{}';
        v_locked_keys := {schema}.lock_keys(v_gate, v_keys);
        if cardinality(v_locked_keys) < cardinality(v_keys) then
            {core.add_timer_at(v_now + interval '100 ms', v_gate, locked.key)}
              from (select distinct n.key from unnest(v_gates, v_timer_keys) as n (gate, key)
                     where n.gate = v_gate and (case when v_gate = {parents_gate} then split_part(n.key, ':', 1) else n.key end) <> all (v_locked_keys)) locked;
        end if;
        continue when v_locked_keys = '{}';
        case v_gate
            when {order_gate} then v_admitted := v_admitted || {schema}.pass_order(v_locked_keys, v_locked_keys);
            when {concurrency_gate} then v_admitted := v_admitted || {schema}.pass_concurrency(v_locked_keys);
            when {rate_gate} then v_admitted := v_admitted || {schema}.pass_rate(v_locked_keys);
            when {parents_gate} then
                foreach v_key in array v_locked_keys loop
                    v_admitted := v_admitted || {schema}.pass_child(v_key::bigint, (
                        select case when bool_and(n.key like '%:%') then array_agg(nullif(split_part(n.key, ':', 2), '')::bigint) end
                          from unnest(v_gates, v_timer_keys) as n (gate, key)
                         where n.gate = {parents_gate} and split_part(n.key, ':', 1) = v_key));
                end loop;
        end case;
    end loop;
    if v_admitted <> '{}' then
        perform {schema}.unpark(v_admitted, null);
    end if;
end;


-- place_due_jobs(): give fair positions to the jobs with a fair_key that have become due.
--
-- Uses     the variables of pass_notes.
if {turn_gate} = any (v_gates) then
    perform {schema}.take_turns(array(
        select distinct n.key::bigint from unnest(v_gates, v_timer_keys) as n (gate, key) where n.gate = {turn_gate}));
end if;


-- prune(limit): the retention task for the records of rate limits, and the baselines of keys.
when 'rates' then return {schema}.prune_gates('{}', $limit) + {schema}.prune_marks($limit);


-- prune_scans(now): delete the stored answers of last_unkeyed that have long expired.
delete from {schema}.lane_scan s where s.ctid = any (array(
    select x.ctid from {schema}.lane_scan x where x.expires_at < $now - interval '1 minute' for update skip locked));


-- counts_as_start(job): every claim uses up its rate key, unless the job never started and would wait over a second again.
not ({core.was_passed_on($job)} and exists (
         select from {schema}.gated g
          where g.job_id = $job.id and {schema}.rate_step(g.rate_limit, g.rate_period, g.rate_cost) > interval '1 s'))
