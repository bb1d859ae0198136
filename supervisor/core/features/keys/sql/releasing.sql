-- Releasing the keys of a job that has succeeded, failed or been deleted, so that the next jobs can run. gates.sql
-- explains the terms and the rules of all gates.
--
-- The function `freed` adds timers for released keys, so that their blocked jobs are checked.

-- free_keys: release the keys of gated jobs that have succeeded. Internal; the caller has deleted the jobs.
--
-- Params   p_started: when each job was claimed. p_hand_on: whether to admit the next jobs immediately. Pass false if
--          the transaction may stay open for long, because it would hold the key locks.
-- Returns  the ids that were admitted, as advance does.
-- Locks    takes at most 64 keys per gate, because the server's lock table has a fixed size.
create or replace function {schema}.free_keys(p_ids bigint[], p_started timestamptz[], p_hand_on boolean) returns bigint[]
language plpgsql {pinned_joins} as $fn$
declare
    v_ordering_keys    text[];
    v_all_held_key     boolean;  -- each job held its ordering_key: none was run while it waited
    v_concurrency_keys text[];
    v_rate_limited     {schema}.gated[];
    v_admitted         bigint[] := '{}';
begin
    with deleted as (delete from {schema}.gated g where g.job_id = any (p_ids)
                  returning g.gate, g.ordering_key, g.concurrency_key, case when g.rate_key is not null then g end as rated)
    select array_agg(g.ordering_key) filter (where g.ordering_key is not null), bool_and(g.gate is null),
           array_agg(g.concurrency_key) filter (where g.concurrency_key is not null),
           array_agg(g.rated) filter (where num_nonnulls(g.rated) = 1)
      into v_ordering_keys, v_all_held_key, v_concurrency_keys, v_rate_limited from deleted g;
    if v_rate_limited is not null then
        perform {schema}.keep_starts(v_rate_limited, p_ids, p_started);
    end if;
    if exists (select from {schema}.step s where s.job_id = any (p_ids)
                union all select from {schema}.past_step s where s.job_id = any (p_ids)
                union all select from {schema}.message m where m.job_id = any (p_ids)) then
        perform {schema}.steps_ended(p_ids);
    end if;
    if p_hand_on and v_ordering_keys is not null and v_all_held_key then
        v_admitted := {schema}.pass_order(v_ordering_keys, {schema}.lock_keys({order_gate}, v_ordering_keys[1:64]));
        v_ordering_keys := null;
    end if;
    if p_hand_on and v_concurrency_keys is not null then
        v_admitted := v_admitted || {schema}.hand_on_permits(v_concurrency_keys);
        v_concurrency_keys := null;
    end if;
    if v_ordering_keys <> '{}' or v_concurrency_keys <> '{}' then
        perform {schema}.freed(v_ordering_keys, v_concurrency_keys);
    end if;
    return v_admitted;
end
$fn$;

-- hand_on_permits: admit the next jobs of concurrency keys whose runs have just succeeded. Internal.
--
-- Params   p_keys: the key of each run.
-- Returns  the ids that were admitted, as advance does.
-- Locks    takes at most 64 keys. The keys that it does not try get a timer that is due now.
-- Timers   A key that another transaction has locked gets a timer too. If the batch is large and the key has other
--          runs, that timer is due about one batch later, and at most after 100 ms. Such jobs are short, so the worker
--          with the other runs soon takes the free permits itself, and the key stays with one worker. A supervisor
--          would unpark the jobs for any worker, and the workers would keep competing for the key's lock.
create or replace function {schema}.hand_on_permits(p_keys text[]) returns bigint[]
language plpgsql {pinned_scans} as $fn$
declare
    c_max_keys    constant integer := 64;
    c_delay       constant interval := least(cardinality(p_keys) / 20, 10) * interval '10 ms';
    v_keys        constant text[] := array(select distinct k.key collate "C" from unnest(p_keys) as k (key) order by 1);
    v_locked_keys text[] := '{}';
    v_tried       integer := 0;
    v_batch_size  integer;
    v_admitted    bigint[] := '{}';
    v_timer_at    timestamptz;
begin
    while v_tried < cardinality(v_keys) and cardinality(v_locked_keys) < c_max_keys loop
        v_batch_size := c_max_keys - cardinality(v_locked_keys);
        v_locked_keys := v_locked_keys || {schema}.lock_keys({concurrency_gate}, v_keys[v_tried + 1:v_tried + v_batch_size]);
        v_tried := least(v_tried + v_batch_size, cardinality(v_keys));
    end loop;
    if v_locked_keys <> '{}' then
        v_admitted := {schema}.pass_concurrency(v_locked_keys);
    end if;
    if cardinality(v_locked_keys) < v_tried then
        v_timer_at := clock_timestamp();
        with timers as (
            {core.add_timer_at(v_timer_at + case when k.shared then c_delay else interval '0' end, {concurrency_gate}, k.key)}
              from (select u.key, coalesce(b.holders <> '{}', exists (
                               select from {schema}.gated g where g.concurrency_key = u.key and g.gate is null offset 0)) as shared
                      from unnest(v_keys[1:v_tried]) as u (key) cross join lateral {schema}.key_bounds({concurrency_gate}, u.key, null) b
                     where u.key <> all (v_locked_keys)) k
            returning at)
        select min(n.at) into v_timer_at from timers n;
        perform {schema}.announce_timer(v_timer_at);
    end if;
    if v_tried < cardinality(v_keys) then
        perform {schema}.freed(null, v_keys[v_tried + 1:]);
    end if;
    return v_admitted;
end
$fn$;

-- buried: release the keys of a gated job that is now dead or cancelled. With on_dead = hold, a dead job keeps its
-- ordering_key until an operator acts. Internal; called by bury_jobs.
create or replace function {schema}.buried(p_id bigint, p_status text) returns void
language plpgsql as $fn$
declare
    v_gated {schema}.gated;
begin
    update {schema}.gated g set gate = case when p_status = 'dead' then {dead_gate} else {cancelled_gate} end, turn = null
     where g.job_id = p_id
    returning g.* into v_gated;
    -- The job no longer waits in a step. If it is retried, its next run begins to wait again.
    update {schema}.step s set state = 'woken' where s.job_id = p_id and s.state || '' = 'waiting';
    perform {schema}.freed(
        array[case when v_gated.gate = {cancelled_gate} or not v_gated.ordering_hold then v_gated.ordering_key end],
        array[v_gated.concurrency_key]);
end
$fn$;

-- prune_gates: delete the gate data of removed jobs, and expired rate limit records. Internal; called by prune_piece.
--
-- Params   p_ids: jobs just deleted from dead_letter. p_limit: the most rate limit records to delete.
create or replace function {schema}.prune_gates(p_ids bigint[], p_limit integer) returns bigint
language plpgsql {pinned_joins} as $fn$
declare
    v_keys  text[];
    v_count bigint;
    v_debts bigint;
begin
    delete from {schema}.job_after l where l.child = any (p_ids);
    perform {schema}.delete_steps(p_ids);
    perform {schema}.release_keys(array(
        select h.job_id from {schema}.key_hold h
         where h.ended = any (p_ids) or not exists (select from {schema}.job j where j.id = h.job_id offset 0)), null);
    with deleted as (delete from {schema}.gated g where g.job_id = any (p_ids) returning g.ordering_key, g.gate, g.ordering_hold)
    select array_agg(deleted.ordering_key) filter (where deleted.gate = {dead_gate} and deleted.ordering_hold) into v_keys from deleted;
    perform {schema}.freed(v_keys, null);
    delete from {schema}.rate s where s.ctid = any (array(
        select x.ctid from {schema}.rate x where x.until < statement_timestamp() - interval '1 minute'
           and not exists (select from {schema}.rate_owed o where o.key = x.key)
         order by x.until limit p_limit for update skip locked));
    get diagnostics v_count = row_count;
    delete from {schema}.rate_owed o where o.id = any (array(
        select x.id from {schema}.rate_owed x where x.until < statement_timestamp() order by x.until limit p_limit for update skip locked));
    get diagnostics v_debts = row_count;
    return v_count + v_debts;
end
$fn$;
