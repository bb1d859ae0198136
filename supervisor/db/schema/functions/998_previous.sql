-- Wrappers for earlier releases. This release calls none of them. There are three groups:
--
-- 1. Functions that the supervisors of an earlier release call during a rolling upgrade.
-- 2. Functions that only other functions called. A call that begins during a migration waits for a table lock and then
--    continues with its old function body, which calls other functions by their old names and signatures.
--    tests/upgrade/test_calls_under_way.py tests such calls.
-- 3. As 2, where only the name has changed.
--
-- What must hold   The old callers never unpark a job, so each function here unparks the jobs that it admits.
-- Elsewhere        functions that no such call can reach (000_dropped.sql); workflows of earlier releases, which need
--                  more than a wrapper (durable/sql/previous.sql).


-- 1. Called by earlier releases.

-- look_past: read_ahead replaces it.
create or replace function {schema}.look_past(
    p_queues text[], p_priorities smallint[], p_mark_at timestamptz[], p_mark_id bigint[], p_skipped text[],
    p_urgent_below integer, p_foreign text[], p_lookback interval, p_most integer, p_most_rows integer
) returns table (lane integer, mark_at text, mark_id bigint, jobs integer, more boolean)
language plpgsql stable {pinned_joins} set enable_sort = off set enable_material = off as $fn$
declare
    v_floor   timestamptz := statement_timestamp() - p_lookback;
    v_skipped text[];
    v_at      timestamptz;
begin
    for i in 1 .. coalesce(cardinality(p_queues), 0) loop
        v_skipped := case when p_priorities[i] < p_urgent_below then p_foreign else p_foreign || p_skipped end;
        select (array_agg(x.run_at))[1], (array_agg(x.id))[1], count(*) filter (where x.wanted), count(*) > 0
          into v_at, mark_id, jobs, more
          from (select r.*
                  from (select j.run_at, j.id, j.kind <> all (v_skipped) as wanted, row_number() over () as turn
                          from (select j.run_at, j.id, j.kind from {schema}.job j
                                 where j.queue = p_queues[i] and j.priority = p_priorities[i] and j.lease is null
                                   and j.run_at <= statement_timestamp()
                                   and (j.run_at, j.id + 0) >= (
                                       least(p_mark_at[i], v_floor),
                                       case when p_mark_at[i] < v_floor then p_mark_id[i] else 0 end)
                                 order by j.run_at, j.id + 0 limit p_most_rows) j) r
                 where r.wanted or r.turn = p_most_rows
                 limit p_most) x;
        lane := i;
        mark_at := to_char(coalesce(v_at, v_floor) at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.US"+00"');
        mark_id := coalesce(mark_id, 0);
        return next;
        exit when jobs > 0;
    end loop;
end
$fn$;

-- look_ahead: read_ahead replaces it.
create or replace function {schema}.look_ahead(
    p_queues text[], p_priorities smallint[], p_mark_at timestamptz[], p_mark_id bigint[], p_cursor_at timestamptz[],
    p_cursor_id bigint[], p_skipped text[], p_urgent_below integer, p_foreign text[], p_lookback interval, p_most integer,
    p_most_rows integer, p_free integer, p_soon interval
) returns table (lane integer, mark_at text, mark_id bigint, jobs integer, more boolean, expiring integer)
language plpgsql stable {pinned_joins} set enable_sort = off set enable_material = off as $fn$
declare
    v_floor timestamptz := statement_timestamp() - p_lookback;
    v_ahead integer := 0;  -- due jobs in the more urgent lanes of this queue
    v_due   integer;
begin
    for i in 1 .. coalesce(cardinality(p_queues), 0) loop
        select count(*), coalesce(v_ahead + max(x.turn) filter (where x.deadline < statement_timestamp() + p_soon), expiring, 0)
          into v_due, expiring
          from (select j.deadline, row_number() over () as turn
                  from (select j.kind, least(j.start_by, j.finish_by) as deadline from {schema}.job j
                         where j.queue = p_queues[i] and j.priority = p_priorities[i] and j.lease is null
                           and j.run_at <= statement_timestamp()
                           and (j.run_at, j.id + 0) >= (least(p_mark_at[i], v_floor),
                                                        case when p_mark_at[i] < v_floor then p_mark_id[i] else 0 end)
                         order by j.run_at, j.id + 0 limit p_most_rows) j
                 where j.kind <> all (p_foreign)
                 limit p_free - v_ahead) x;
        if v_due > 0 and v_ahead = 0 then
            select i, p.mark_at, p.mark_id, p.jobs, p.more into lane, mark_at, mark_id, jobs, more
              from {schema}.look_past(p_queues[i:i], p_priorities[i:i], p_cursor_at[i:i], p_cursor_id[i:i], p_skipped,
                                      p_urgent_below, p_foreign, p_lookback, p_most, p_most_rows) p;
        end if;
        v_ahead := v_ahead + v_due;
        if v_ahead > 0 and p_queues[i + 1] is distinct from p_queues[i] then
            return next;
            v_ahead := 0;
            expiring := 0;
        end if;
    end loop;
end
$fn$;

-- next_kinds: read_ahead replaces it.
create or replace function {schema}.next_kinds(
    p_queues text[], p_priorities smallint[], p_mark_at timestamptz[], p_mark_id bigint[], p_foreign text[],
    p_lookback interval, p_limit integer
) returns table (kinds text[], limited boolean)
language plpgsql stable {pinned_joins} set enable_sort = off set enable_material = off as $fn$
declare
    v_floor  timestamptz := statement_timestamp() - p_lookback;
    v_count  integer;
    v_paused boolean;
begin
    for i in 1 .. coalesce(cardinality(p_queues), 0) loop
        select q.paused_at is not null, num_nonnulls(q.max_running, q.rate_limit, q.max_per_worker) > 0
          into v_paused, limited from {schema}.queue q where q.name = p_queues[i];
        continue when v_paused;
        select array_agg(x.kind), count(*) into kinds, v_count
          from (select j.kind from {schema}.job j
                 where j.queue = p_queues[i] and j.priority = p_priorities[i] and j.lease is null
                   and j.run_at <= statement_timestamp() and j.kind <> all (p_foreign)
                   and (j.run_at, j.id + 0) >= (least(p_mark_at[i], v_floor),
                                                case when p_mark_at[i] < v_floor then p_mark_id[i] else 0 end)
                 order by j.run_at, j.id + 0 limit p_limit) x;
        continue when v_count = 0;
        limited := limited is true;
        return next;
        p_limit := p_limit - case when limited then 0 else v_count end;
        exit when p_limit = 0;
    end loop;
end
$fn$;

-- waiting_kinds: read_ahead replaces it.
create or replace function {schema}.waiting_kinds(
    p_queues text[], p_priorities smallint[], p_mark_at timestamptz[], p_mark_id bigint[], p_kinds text[], p_rows integer
) returns table (priority smallint, run_at timestamptz, id bigint, kind text, jobs bigint, limited boolean)
language plpgsql stable {pinned_joins} set enable_sort = off set enable_material = off as $fn$
declare
    v_paused  boolean;
    v_limited boolean;
begin
    for i in 1 .. coalesce(cardinality(p_queues), 0) loop
        select q.paused_at is not null, num_nonnulls(q.max_running, q.rate_limit, q.max_per_worker) > 0
          into v_paused, v_limited from {schema}.queue q where q.name = p_queues[i];
        continue when v_paused;
        return query
        select {schema}.own_priority(p_priorities[i]), min(x.run_at), min(x.id), x.kind::text, count(*), v_limited is true
          from (select j.kind, j.run_at, j.id from {schema}.job j
                 where j.queue = p_queues[i] and j.priority = p_priorities[i] and j.lease is null
                   and j.run_at <= statement_timestamp() and (j.run_at, j.id + 0) >= (p_mark_at[i], p_mark_id[i])
                 order by j.run_at, j.id + 0 limit p_rows) x
         where x.kind = any (p_kinds)
         group by x.kind;
    end loop;
end
$fn$;

-- reap, without parameters. It calls look itself.
create or replace function {schema}.reap() returns table (id bigint, name text)
language sql as $fn$
    select r.id, r.name from {schema}.look() at, {schema}.reap(at, '{}', '{}') r
$fn$;

-- work with the signature that releases 0.2 and 0.3 call. They need every payload.
create or replace function {schema}.work(
    p_session    bigint,
    p_ids        bigint[],
    p_claims     bigint[],
    p_took       float8[],
    p_keep       integer,
    p_queues     text[],
    p_priorities smallint[],
    p_mark_at    timestamptz[],
    p_mark_id    bigint[],
    p_limit      integer,
    p_lookback   interval,
    p_hands      integer,
    p_tids       tid[],
    p_slots      integer,
    p_foreign    text[],
    p_running    integer[],
    p_backlog    integer,
    p_since      timestamptz
) returns table (
    lane integer, id bigint, claims bigint, kind text, payload text, headers text, attempts integer, max_attempts integer,
    crashes integer, suspect boolean, timeout_s float8, created_at timestamptz, run_at timestamptz,
    mark_at timestamptz, mark_id bigint, tid tid
) language sql as $fn$
    select * from {schema}.work(p_session, p_ids, p_claims, p_took, p_keep, p_queues, p_priorities, p_mark_at, p_mark_id, p_limit,
                                p_lookback, p_hands, p_tids, p_slots, p_foreign, p_running, p_backlog, p_since, null)
$fn$;

-- work with the signature that release 0.1 calls. That release passes no slots, so all claimed jobs count as started.
-- It has no foreign kinds, runs jobs past their start deadline, and does not obey max_per_worker.
create or replace function {schema}.work(
    p_session    bigint,
    p_ids        bigint[],
    p_claims     bigint[],
    p_took       float8[],
    p_keep       integer,
    p_queues     text[],
    p_priorities smallint[],
    p_mark_at    timestamptz[],
    p_mark_id    bigint[],
    p_limit      integer,
    p_lookback   interval,
    p_hands      integer,
    p_tids       tid[]
) returns table (
    lane integer, id bigint, claims bigint, kind text, payload text, headers text, attempts integer, max_attempts integer,
    crashes integer, suspect boolean, timeout_s float8, created_at timestamptz, run_at timestamptz,
    mark_at timestamptz, mark_id bigint, tid tid
) language sql as $fn$
    select w.lane, w.id, w.claims, w.kind, w.payload, w.headers, w.attempts, w.max_attempts, w.crashes, w.suspect,
           nullif(w.timeout_s, 0), w.created_at, w.run_at, w.mark_at, w.mark_id, w.tid
      from {schema}.work(p_session, p_ids, p_claims, p_took, p_keep, p_queues, p_priorities, p_mark_at, p_mark_id, p_limit,
                         p_lookback, p_hands, p_tids, p_limit, '{}', '{}', null, null) w
$fn$;

-- low_water, without foreign kinds.
create or replace function {schema}.low_water(p_queues text[], p_priorities smallint[], p_at timestamptz[], p_id bigint[],
                                              p_lookback interval)
returns table (ord integer, mark_at timestamptz, mark_id bigint, due boolean, next_s float8, cost_ms float8)
language sql as $fn$
    select * from {schema}.low_water(p_queues, p_priorities, p_at, p_id, p_lookback, '{}')
$fn$;

-- fire_schedule: fire_ticks, with fewer parameters and results.
create or replace function {schema}.fire_schedule(
    p_name text, p_revision bigint, p_at timestamptz, p_ticks timestamptz[], p_skipped bigint, p_following timestamptz
) returns table (job bigint, late_s float8)
language sql as $fn$
    select f.job, f.late_s from {schema}.fire_ticks(p_name, p_revision, p_at, p_ticks, p_skipped, p_following) f
$fn$;

-- store_steps without idempotency keys and items.
create or replace function {schema}.store_steps(
    p_session bigint, p_ids bigint[], p_claims bigint[], p_names text[], p_numbers integer[], p_places integer[],
    p_kinds text[], p_states text[], p_vals text[], p_failures integer[], p_errors text[], p_ran_s float8[],
    p_origins text[], p_seens integer[], p_agains text[], p_pauses_s float8[]
) returns setof integer
language sql as $fn$
    select * from {schema}.store_steps(p_session, p_ids, p_claims, p_names, p_numbers, p_places, p_kinds, p_states, p_vals,
                                       p_failures, p_errors, p_ran_s, p_origins, p_seens, p_agains, p_pauses_s, '{}', '{}')
$fn$;

-- await_steps for one run, without idempotency keys and items.
create or replace function {schema}.await_steps(
    p_session bigint, p_id bigint, p_claims bigint, p_names text[], p_numbers integer[], p_places integer[], p_kinds text[],
    p_origins text[], p_signals text[], p_untils timestamptz[], p_fors_s float8[]
) returns table (nth integer, ends text, value text, ago_s float8, left_s float8)
language sql as $fn$
    select a.nth, a.ends, a.value, a.ago_s, a.left_s
      from {schema}.await_steps(p_session, array[p_id], array[p_claims], array_fill(p_id, array[cardinality(p_names)]), p_names,
                                p_numbers, p_places, p_kinds, p_origins, p_signals, p_untils, p_fors_s, '{}', '{}') a
$fn$;

-- note_steps: store steps that running jobs have begun or ended, as store_steps does, but without their origin and order.
create or replace function {schema}.note_steps(
    p_session bigint, p_ids bigint[], p_claims bigint[], p_names text[], p_numbers integer[], p_places integer[],
    p_kinds text[], p_states text[], p_vals text[], p_failures integer[], p_errors text[], p_ran_s float8[]
) returns setof integer
language plpgsql as $fn$
begin
    return query select * from {schema}.store_steps(
        p_session, p_ids, p_claims, p_names, p_numbers, p_places, p_kinds, p_states, p_vals, p_failures, p_errors, p_ran_s,
        '{}', '{}', '{}', '{}');
end
$fn$;

-- prune: one batch of every retention task, in one transaction.
--
-- Params   p_reach: for the status with the shorter retention, read only jobs that expired within this interval; null:
--          all.
-- Returns  how many rows were removed. The caller repeats this while it returns p_limit or more.
create or replace function {schema}.prune(
    p_keep_history interval, p_keep_dead interval, p_keep_cancelled interval, p_reach interval, p_limit integer
) returns bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_later_cutoff constant timestamptz := clock_timestamp() - least(p_keep_dead, p_keep_cancelled);
    v_keep         constant jsonb := jsonb_build_object('done', jsonb_build_object('*', extract(epoch from p_keep_history)));
    v_total        bigint := {schema}.prune_dead(null, null, clock_timestamp() - greatest(p_keep_dead, p_keep_cancelled), p_limit);
begin
    if p_keep_dead <> p_keep_cancelled then
        v_total := v_total + {schema}.prune_dead(
            case when p_keep_dead < p_keep_cancelled then 'dead' else 'cancelled' end, v_later_cutoff - p_reach, v_later_cutoff, p_limit);
    end if;
    return v_total + (select sum(greatest(0, {schema}.prune_piece(c, v_keep, case c when 'logs' then 10 else 1 end * p_limit)))
                        from unnest(array[{pruned}]) as c where c <> 'dead');
end
$fn$;

-- prune, with one time for dead and cancelled jobs.
create or replace function {schema}.prune(p_keep_history interval, p_keep_dead interval, p_limit integer) returns bigint
language sql security definer set search_path = pg_catalog, pg_temp as $fn$
    select {schema}.prune(p_keep_history, p_keep_dead, p_keep_dead, null, p_limit)
$fn$;


-- 2. Called by the function bodies of earlier releases.

-- options_problem, without batch_window.
create or replace function {schema}.options_problem(
    p_unique_key text, p_ordering_key text, p_on_dead text, p_concurrency_key text, p_concurrency_limit integer,
    p_rate_key text, p_rate_limit integer, p_rate_period_s float8, p_after bigint[], p_after_failed text,
    p_unique_for_s float8, p_unique_states text[], p_start_within_s float8, p_rate_cost integer,
    p_fair_key text, p_fair_weight integer, p_tags text[], p_finish_within_s float8, p_progress_timeout_s float8,
    p_max_delay_s float8
) returns text
language sql stable as $fn$
    select {schema}.options_problem($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19, $20, null)
$fn$;

-- options_problem, without max_delay.
create or replace function {schema}.options_problem(
    p_unique_key text, p_ordering_key text, p_on_dead text, p_concurrency_key text, p_concurrency_limit integer,
    p_rate_key text, p_rate_limit integer, p_rate_period_s float8, p_after bigint[], p_after_failed text,
    p_unique_for_s float8, p_unique_states text[], p_start_within_s float8, p_rate_cost integer,
    p_fair_key text, p_fair_weight integer, p_tags text[], p_finish_within_s float8, p_progress_timeout_s float8
) returns text
language sql stable as $fn$
    select {schema}.options_problem($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19, null)
$fn$;

-- options_problem, without tags and finish_within.
create or replace function {schema}.options_problem(
    p_unique_key text, p_ordering_key text, p_on_dead text, p_concurrency_key text, p_concurrency_limit integer,
    p_rate_key text, p_rate_limit integer, p_rate_period_s float8, p_after bigint[], p_after_failed text,
    p_unique_for_s float8, p_unique_states text[], p_start_within_s float8, p_rate_cost integer,
    p_fair_key text, p_fair_weight integer
) returns text
language sql stable as $fn$
    select {schema}.options_problem($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, null, null, null)
$fn$;

-- options_problem, without progress_timeout.
create or replace function {schema}.options_problem(
    p_unique_key text, p_ordering_key text, p_on_dead text, p_concurrency_key text, p_concurrency_limit integer,
    p_rate_key text, p_rate_limit integer, p_rate_period_s float8, p_after bigint[], p_after_failed text,
    p_unique_for_s float8, p_unique_states text[], p_start_within_s float8, p_rate_cost integer,
    p_fair_key text, p_fair_weight integer, p_tags text[], p_finish_within_s float8
) returns text
language sql stable as $fn$
    select {schema}.options_problem($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, null)
$fn$;

-- fair_name: the fair_key of a job, with its arguments instead of the names in braces.
create or replace function {schema}.fair_name(p_key text, p_payload jsonb) returns text
language plpgsql immutable as $fn$
declare
    v_name text;
begin
    if strpos(p_key, '{') = 0 then
        return p_key;
    end if;
    for v_name in select distinct m[1] from regexp_matches(p_key, '[{]([^{}]+)[}]', 'g') as m loop
        p_key := replace(p_key, '{' || v_name || '}', coalesce(p_payload ->> v_name, ''));
    end loop;
    return left(p_key, 1000);
end
$fn$;

-- give_turn: set the fair_key and the place of a job that the caller has just added or replaced.
create or replace function {schema}.give_turn(p_id bigint, p_key text, p_weight integer) returns void
language plpgsql as $fn$
begin
    update {schema}.job j set fair_key = {schema}.fair_name(p_key, j.payload), fair_weight = p_weight where j.id = p_id;
    perform {schema}.take_turns(array[p_id]);
end
$fn$;

-- add_keyed, with a parameter for each option.
create or replace function {schema}.add_keyed(
    p_id bigint, p_kind text, p_payload jsonb, p_queue text, p_priority integer, p_run_at timestamptz, p_now timestamptz,
    p_max_attempts integer, p_max_crashes integer, p_timeout interval, p_unique_key text, p_on_conflict text, p_headers jsonb,
    p_keep interval, p_states text[], p_gated boolean, p_gate {schema}.gated, p_after bigint[], p_failed text
) returns table (id bigint, created boolean, replaced boolean)
language plpgsql as $fn$
declare
    v_job record;
begin
    select p_kind as kind, p_payload as payload, p_queue as queue, p_priority as priority, p_run_at as run_at, p_now as created_at,
           p_max_attempts as max_attempts, p_max_crashes as max_crashes, p_timeout as timeout, p_unique_key as unique_key,
           p_on_conflict as on_conflict, p_headers as headers, p_keep as unique_for, p_states as unique_states, p_after as after,
           p_failed as after_failed, unset.*
      into v_job from jsonb_to_record('{}') as unset ({column_option_columns});
    return query select * from {schema}.add_keyed(p_id, v_job, p_gated, p_gate);
end
$fn$;

-- unparked: unpark admitted jobs, and return them.
create or replace function {schema}.unparked(p_ids bigint[]) returns bigint[]
language plpgsql as $fn$
begin
    perform {schema}.unpark(p_ids, null);
    return p_ids;
end
$fn$;

-- run_ended: as free_keys.
create or replace function {schema}.run_ended(p_ids bigint[], p_started timestamptz[], p_hand_on boolean) returns bigint[]
language sql as $fn$
    select {schema}.unparked({schema}.free_keys(p_ids, p_started, p_hand_on))
$fn$;

-- advance, for those of the jobs that are at the gate p_from.
create or replace function {schema}.advance(p_ids bigint[], p_from integer) returns bigint[]
language sql as $fn$
    select {schema}.unparked(({schema}.advance(p_from, array_agg(g.job_id), array_agg(g.ctid), null)).let_in)
      from {schema}.gated g where g.job_id = any (p_ids) and g.gate = p_from
$fn$;

-- pass_parents: as pass_child.
create or replace function {schema}.pass_parents(p_child bigint, p_parents bigint[]) returns bigint[]
language sql as $fn$
    select {schema}.unparked({schema}.pass_child(p_child, p_parents))
$fn$;

-- pass_order, for one key.
create or replace function {schema}.pass_order(p_key text) returns bigint[]
language sql as $fn$
    select {schema}.unparked({schema}.pass_order(array[p_key], array[p_key]))
$fn$;

-- pass_concurrency, for one key.
create or replace function {schema}.pass_concurrency(p_key text) returns bigint[]
language sql as $fn$
    select {schema}.unparked({schema}.pass_concurrency(array[p_key]))
$fn$;

-- pass_rate, for one key.
create or replace function {schema}.pass_rate(p_key text) returns bigint[]
language sql as $fn$
    select {schema}.unparked({schema}.pass_rate(array[p_key]))
$fn$;

-- forget_from, forget_steps: what step_undone and retry_job_from of release 0.3.0 call.
create or replace function {schema}.forget_from(p_id bigint, p_place integer, p_after integer) returns void
language sql as $fn$
    select {schema}.leave_steps(
        p_id, array(select s.place from {schema}.step s where s.job_id = p_id and (s.place = p_place or s.place > p_after)), null)
$fn$;

create or replace function {schema}.forget_steps(p_id bigint, p_from text) returns void
language sql as $fn$
    select {schema}.forget_from(p_id, null, case when p_from is null then 0 else ({schema}.named_step(p_id, p_from, false)).place - 1 end)
$fn$;

-- pass_steps, with a fixed number of jobs.
create or replace function {schema}.pass_steps(p_keys text[]) returns bigint[]
language sql as $fn$
    select {schema}.pass_steps(p_keys, 1000, null, '{}')
$fn$;

-- prune_dead: remove_dead for the jobs of a status (null: both) that ended from p_since (null: ever) to p_before.
create or replace function {schema}.prune_dead(p_status text, p_since timestamptz, p_before timestamptz, p_limit integer)
returns bigint
language sql as $fn$
    select {schema}.remove_dead(array(
        select d.id from {schema}.dead_letter d
         where d.finished_at < p_before and d.finished_at >= coalesce(p_since, '-infinity') and (p_status is null or d.status = p_status)
         order by d.finished_at limit p_limit), p_before, p_limit)
$fn$;

-- cancel_waiting, with the parameters of prune_dead. Its caller would remove these jobs next.
create or replace function {schema}.cancel_waiting(p_status text, p_since timestamptz, p_before timestamptz, p_limit integer)
returns void
language sql as $fn$
    select {schema}.prune_dead(p_status, p_since, p_before, p_limit)
$fn$;

-- prune_sites: the need_sites task of prune_piece.
create or replace function {schema}.prune_sites(p_limit integer) returns void
language sql as $fn$
    select {schema}.prune_piece('need_sites', null, p_limit)
$fn$;

-- waits_until: add_wait_timers and first_wait_end, for one job.
create or replace function {schema}.waits_until(p_id bigint) returns timestamptz
language sql as $fn$
    select {schema}.add_wait_timers(array[p_id]);
    select w.at from {schema}.first_wait_end(p_id) w
$fn$;

-- settle_offers, for one job.
create or replace function {schema}.settle_offers(p_id bigint) returns void
language sql as $fn$
    select {schema}.settle_offers(array[p_id])
$fn$;

-- offer_messages, for one job.
create or replace function {schema}.offer_messages(p_id bigint, p_names text[], p_numbers integer[]) returns void
language sql as $fn$
    select {schema}.offer_messages(array_fill(p_id, array[cardinality(p_names)]), p_names, p_numbers)
$fn$;


-- 3. The former names of renamed functions, which the function bodies of earlier releases call.

create or replace function {schema}.hold_row(p_id bigint, p_gate integer, p_key text) returns boolean
language sql as $fn$ select {schema}.try_lock_job($1, $2, $3) $fn$;

create or replace function {schema}.held_runs(p_session bigint, p_ids bigint[], p_claims bigint[], p_progress boolean[])
returns integer[]
language sql as $fn$ select {schema}.lock_runs($1, $2, $3, $4) $fn$;

create or replace function {schema}.hold_places(p_queue text)
returns table (free integer, turn bigint, ids bigint[], tokens bigint[])
language sql as $fn$ select * from {schema}.lock_permits($1) $fn$;

create or replace function {schema}.take_places(p_queue text, p_turn bigint, p_ids bigint[], p_tokens bigint[]) returns void
language sql as $fn$ select {schema}.store_permits($1, $2, $3, $4) $fn$;

create or replace function {schema}.hold_jobs(p_session bigint, p_ids bigint[], p_claims bigint[], p_events text[], p_needs text[])
returns setof bigint
language sql as $fn$ select * from {schema}.park_held_jobs($1, $2, $3, $4, $5) $fn$;

create or replace function {schema}.hold_key(p_key text, p_id bigint, p_now timestamptz, p_keep interval, p_states text[])
returns void
language sql as $fn$ select {schema}.reserve_unique_key($1, $2, $3, $4, $5) $fn$;

create or replace function {schema}.hold_keys(p_ids bigint[]) returns void
language sql as $fn$ select {schema}.reserve_keys($1) $fn$;

create or replace function {schema}.tell_let_in(p_ids bigint[]) returns void
language sql as $fn$ select {schema}.announce_admitted($1) $fn$;

create or replace function {schema}.tell_gates(p_at timestamptz) returns void
language sql as $fn$ select {schema}.announce_timer($1) $fn$;

create or replace function {schema}.note_arrivals(p_ids bigint[]) returns timestamptz
language sql as $fn$ select {schema}.add_gate_timers($1) $fn$;

create or replace function {schema}.note_waits(p_ids bigint[]) returns void
language sql as $fn$ select {schema}.add_wait_timers($1) $fn$;

create or replace function {schema}.note_unreceived(p_ids bigint[]) returns void
language sql as $fn$ select {schema}.add_message_timers($1) $fn$;

create or replace function {schema}.note_front(p_queue text, p_id bigint) returns bigint
language sql as $fn$ select {schema}.store_cursor($1, $2) $fn$;

create or replace function {schema}.noted(p_errors jsonb, p_entry jsonb) returns jsonb
language sql immutable as $fn$ select {schema}.append_event($1, $2) $fn$;

-- tidy_outbox as release 0.7 calls it.
create or replace function {schema}.tidy_outbox(
    p_keep_sent interval, p_keep_inbox interval, p_keep_parked interval, p_limit integer
) returns integer
language sql security definer set search_path = pg_catalog, pg_temp as $fn$
    select {schema}.tidy_outbox(p_keep_sent, p_keep_inbox, p_keep_parked, p_limit, true)
$fn$;

-- park_received as release 0.7 calls it.
create or replace function {schema}.park_received(
    p_consumer text, p_topic text, p_event_id text, p_reason text, p_body bytea, p_headers jsonb
) returns void
language sql as $fn$
    select {schema}.park_received(p_consumer, p_topic, p_event_id, p_reason, p_body, p_headers, null, null)
$fn$;

-- lane_cuts: the upper bound in each lane that limits a sweep from the given position to p_rows rows.
--
-- Returns  the array position (from 1) and the bound of each lane that has more rows than that, not counting parked
--          ones.
-- Index    job_lane.
-- Callers  release 0.8.0 and earlier.
create or replace function {schema}.lane_cuts(p_queues text[], p_priorities smallint[], p_at timestamptz[], p_id bigint[], p_rows integer)
returns table (ord integer, cut_at timestamptz, cut_id bigint)
language plpgsql stable {pinned_scans} set enable_sort = off as $fn$
begin
    for i in 1 .. coalesce(cardinality(p_queues), 0) loop
        return query
        select i, j.run_at, j.id from {schema}.job j
         where j.queue = p_queues[i] and j.priority = p_priorities[i]
           and (j.run_at, j.id + 0) >= (p_at[i], p_id[i]) and j.run_at < {parked_at}
         order by j.run_at, j.id + 0 offset p_rows limit 1;
    end loop;
end
$fn$;

-- keeps_follow_ups: no kind has other rules for follow-ups. Internal.
--
-- Callers  function bodies of release 0.10.0 that are under way during the migration.
create or replace function {schema}.keeps_follow_ups(p_kind text) returns boolean
language sql stable as $fn$
    select false
$fn$;

-- unless_kept: return p_problem, the error text for an exceeded limit. Internal.
--
-- Callers  function bodies of release 0.10.0 that are under way during the migration.
create or replace function {schema}.unless_kept(p_problem text) returns text
language sql stable as $fn$
    select p_problem
$fn$;

-- celery_expected_release: the release whose behaviour the database has kept, or else the last that changed any.
--
-- Callers  Celery producers of release 0.10.0. With 0.4 or earlier, they enqueue jobs although their URL is memory://.
create or replace function {schema}.celery_expected_release() returns text
language sql stable security definer set search_path = pg_catalog, pg_temp as $fn$
    select coalesce(max(m.as_release), '0.5') from {schema}.migration m
$fn$;
