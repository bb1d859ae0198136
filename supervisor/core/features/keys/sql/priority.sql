-- Priorities at a concurrency_key or a rate_key. gates.sql explains the terms.
--
-- Order    The jobs of one key and priority are a "level". Levels pass in ascending order, and each keeps the usual
--          order of in_line, including fair turns.
-- Ageing   One check in ten begins with the level of the key's oldest job, if that job has waited for the ageing time.
--          The check's time decides which checks these are, so no counter has to be stored. The table key_priority
--          has the ageing time of the supervisor that started last.

-- waiting_at: the jobs that wait at a concurrency_key or a rate_key, with the columns of in_line. Internal; inlined.
--
-- Index    gated_by_priority.
create or replace function {schema}.waiting_at(p_gate integer, p_key text)
returns table (job_id bigint, tid tid, most integer, period interval, cost integer, fair boolean, priority smallint, due_at timestamptz)
language sql stable as $fn$
    select g.job_id, g.ctid, case when g.gate = {concurrency_gate} then g.concurrency_limit else g.rate_limit end,
           g.rate_period, coalesce(g.rate_cost, 1), g.fair_key is not null, g.priority, g.due_at
      from {schema}.gated g
     where g.gate = p_gate and g.gate in ({concurrency_gate}, {rate_gate}) and g.priority + 0 is not null
       and case when g.gate = {concurrency_gate} then g.concurrency_key else g.rate_key end = p_key
$fn$;

-- levels_at: the priorities of the jobs that wait at a key that has no baseline, in ascending order. Internal.
--
-- Index    gated_by_priority, once for each level.
create or replace function {schema}.levels_at(p_gate integer, p_key text) returns smallint[]
language plpgsql stable {pinned_joins} set enable_sort = off as $fn$
begin
    return array(
        with recursive levels (priority) as (
            (select g.priority from {schema}.waiting_at(p_gate, p_key) g order by g.priority limit 1)
             union all
            select n.priority from levels l
             cross join lateral (select g.priority from {schema}.waiting_at(p_gate, p_key) g
                                  where g.priority > l.priority order by g.priority limit 1) n)
        select l.priority from levels l);
end
$fn$;

-- in_line_by_priority: do what in_line does, for one key. Internal.
--
-- Index    gated_by_priority, twice for each level; gated_turn_next.
create or replace function {schema}.in_line_by_priority(p_gate integer, p_key text, p_most integer, p_now timestamptz)
returns table (job_id bigint, tid tid, most integer, period interval, cost integer)
language plpgsql {pinned_joins} set enable_sort = off as $fn$
#variable_conflict use_column
declare
    v_aged_level   smallint;  -- the level that has aged
    v_level        smallint;
    v_last_level   smallint := -32768;
    v_returned_ids bigint[] := '{}';
    v_ids_by_turn  bigint[];
    v_id           bigint;
    v_has_fair_key boolean;
begin
    if hashfloat8(date_part('epoch', p_now)) % 10 = 0 then
        select f.priority into v_aged_level from {schema}.longest_waiting(p_gate, p_key) f, {schema}.key_priority o
         where o.one and o.ageing > interval '0' and f.due_at < p_now - o.ageing;
    end if;
    v_level := v_aged_level;
    while p_most > 0 loop
        if v_level is null then
            select case when b.levels is not null then (select min(l.level) from unnest(b.levels) as l (level) where l.level > v_last_level)
                        else (select g.priority from {schema}.waiting_at(p_gate, p_key) g
                               where g.priority > v_last_level order by g.priority limit 1) end
              into v_last_level from {schema}.key_bounds(p_gate, p_key, null) b;
            exit when v_last_level is null;
            continue when v_last_level = v_aged_level;
            v_level := v_last_level;
        end if;
        v_ids_by_turn := null;
        for job_id, tid, most, period, cost, v_has_fair_key in
            select g.job_id, g.tid, g.most, g.period, g.cost, g.fair from {schema}.waiting_at(p_gate, p_key) g
             where g.priority = v_level and g.due_at <= p_now
               and (g.due_at, g.job_id) >= ((select b.due_at from {schema}.key_bounds(p_gate, p_key, v_level) b),
                                            (select b.job_id from {schema}.key_bounds(p_gate, p_key, v_level) b))
               and exists (select from {schema}.job j where j.id = g.job_id for no key update skip locked)
             order by g.due_at, g.job_id limit p_most
        loop
            if v_has_fair_key then
                if v_ids_by_turn is null then
                    perform {schema}.deal_turns(p_gate, p_key, p_now);
                    v_ids_by_turn := array(
                        select g.job_id from {schema}.turns_at(p_gate, p_key) g
                         where g.turn >= (select greatest(b.turn, v_level * {schema}.turns_per_priority())
                                            from {schema}.key_bounds(p_gate, p_key, v_level) b)
                           and g.turn < (v_level + 1) * {schema}.turns_per_priority()
                           and exists (select from {schema}.job j where j.id = g.job_id for no key update skip locked)
                         order by g.turn, g.job_id limit p_most);
                end if;
                -- Turns are dealt oldest first, so an urgent job behind a new backlog has none yet.
                v_id := coalesce(v_ids_by_turn[1], job_id);
                v_ids_by_turn := v_ids_by_turn[2:];
                continue when v_id = any (v_returned_ids);
                v_returned_ids := v_returned_ids || v_id;
                select g.job_id, g.ctid, case when p_gate = {concurrency_gate} then g.concurrency_limit else g.rate_limit end,
                       g.rate_period, coalesce(g.rate_cost, 1)
                  into job_id, tid, most, period, cost
                  from {schema}.gated g where g.job_id = v_id and g.gate + 0 = p_gate and (g.due_at <= p_now) is true;
                continue when not found;
            end if;
            p_most := p_most - 1;
            return next;
        end loop;
        v_level := null;
    end loop;
end
$fn$;

-- longest_waiting: the job with the earliest due time at a concurrency_key or a rate_key. Internal; inlined.
--
-- Index    gated_concurrency_waiting or gated_rate_waiting.
create or replace function {schema}.longest_waiting(p_gate integer, p_key text) returns table (priority smallint, due_at timestamptz)
language sql stable as $fn$
    select w.* from {schema}.key_bounds(p_gate, p_key, null) b
     cross join lateral (
           (select g.priority, g.due_at from {schema}.gated g
             where p_gate = {concurrency_gate} and g.gate = {concurrency_gate} and g.concurrency_key = p_key
               and (g.due_at, g.job_id) >= (b.due_at, b.job_id) order by g.due_at, g.job_id limit 1)
           union all
           (select g.priority, g.due_at from {schema}.gated g
             where p_gate = {rate_gate} and g.gate = {rate_gate} and g.rate_key = p_key
               and (g.due_at, g.job_id) >= (b.due_at, b.job_id) order by g.due_at, g.job_id limit 1)) w
$fn$;
