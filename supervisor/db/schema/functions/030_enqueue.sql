-- enqueue: add one job in the caller's transaction. Programs in every language can call it.
--
-- Options  model/options.py has their types and their order. docs/enqueue.md describes them all.
-- Params   kind; payload: a JSON object. run_at: a point in time, or delay: the time from now. Without either, or with
--          a time in the past, the job is due now. priority: -100 to 100, a lower number runs sooner.
--          queue, priority, max_attempts, max_crashes, and the keys with their options: if they are not given, the
--          values that the handler declares apply (025_kinds.sql). If it declares none, these are default, 0, 20, 3 and
--          no keys. Each key may name arguments of the job in braces (filled_key).
--          as_given: take nothing from the handler, and fill no key. For producers that have done both.
--          unique_key: at most one queued or running job has it. on_conflict: what happens if another job has it: skip
--          (keep that job), replace (a queued job gets the new kind, payload, place and limits, and forgets its steps;
--          a running or ended job is kept), raise (an error).
--          unique_states: the states in which a job holds its key, of queued, running, done, dead and cancelled. The
--          default is the first two, and with unique_for the first three. unique_for: how long after the enqueue an
--          ended job holds its key. For these states, a job that has begun its steps is running until it ends.
--          ordering_key: jobs with the same key run one at a time, in the order of their ids. on_dead: whether a dead
--          job lets the next one run, or holds it.
--          concurrency_key, concurrency_limit: at most so many jobs with the same key run at a time.
--          rate_key, rate_limit, rate_period: at most so many jobs with the same key start in any such period, evenly
--          spread. rate_cost: how much of the limit this job uses up; the default is 1.
--          fair_key: jobs of different keys take turns in their queue. fair_weight: how many turns the key gets while
--          others get one, 1 to 10.
--          after: ids of jobs that must be done first. after_failed: what happens if one of them is dead or cancelled:
--          hold (wait for its retry), cancel, run.
--          start_within: if the job has not started so long after it was due, it is cancelled as expired.
-- Returns  one row: the id of the new job or of the job that has the unique_key, and whether a job was created.
-- Locks    If another open transaction has just used the unique_key, this waits for its end, which decides whether a
--          job is created here. No other key is locked. A replacement that has parents waits for others like it.
-- Rights   It runs with the rights of its owner, in the caller's transaction. A producer needs only EXECUTE, and no
--          right to any table.
create or replace function {schema}.enqueue(kind text, payload jsonb default '{}', {all_signature})
returns table (id bigint, created boolean)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    v_now      timestamptz;
    v_run_at   timestamptz;
    v_declared jsonb;
    v_problem  text;
    v_job      record;
    v_added    record;
begin
    -- What is not given comes from the handler's declared values, and then from the defaults.
    if num_nulls(nullif(enqueue.as_given, false), enqueue.queue, enqueue.priority, enqueue.max_attempts, enqueue.max_crashes) > 0 then
        select coalesce(enqueue.queue, h.options ->> 'queue', 'default'),
               coalesce(enqueue.priority, (h.options ->> 'priority')::integer, 0),
               coalesce(enqueue.max_attempts, (h.options ->> 'max_attempts')::integer, 20),
               coalesce(enqueue.max_crashes, (h.options ->> 'max_crashes')::integer, 3),
               h.options - '{queue,priority,max_attempts,max_crashes}'::text[]
          into enqueue.queue, enqueue.priority, enqueue.max_attempts, enqueue.max_crashes, v_declared
          from (select) as one left join {schema}.handler h on h.kind = enqueue.kind and enqueue.as_given is not true;
        if v_declared <> '{}' or enqueue.as_given is not true and strpos(concat({enqueue.keys_names}), '{') > 0 then
            select {x.declared_completed} into {enqueue.declared_names}
              from jsonb_to_record({schema}.completed(
                       jsonb_strip_nulls(jsonb_build_object({enqueue.declared_pairs})) || jsonb_build_object('payload', enqueue.payload),
                       v_declared, '')) as x ({declared_record});
        end if;
    end if;

    -- Most jobs set few options. PostgreSQL prepares every part of an expression again in each transaction. So this
    -- check has few parts, and covers only what a plain row needs. If it fails, or is null, the full checks follow
    -- below.
    if num_nonnulls(enqueue.run_at, enqueue.delay, enqueue.timeout, enqueue.unique_key, {enqueue.optional_names}) = 0
       and array[enqueue.on_conflict, enqueue.after_failed, jsonb_typeof(enqueue.payload), jsonb_typeof(enqueue.headers)]
           = '{skip,hold,object,object}'
       and 1 <= all (array[octet_length(enqueue.kind), octet_length(enqueue.queue), enqueue.max_attempts, enqueue.max_crashes])
       and 128 >= all (array[octet_length(enqueue.kind), octet_length(enqueue.queue)])
       and {small_json} > greatest(pg_column_size(enqueue.payload), pg_column_size(enqueue.headers))
       and enqueue.priority between -100 and 100 then
        insert into {schema}.job as j (kind, payload, queue, priority, max_attempts, max_crashes, headers)
        values (enqueue.kind, enqueue.payload, enqueue.queue, enqueue.priority, enqueue.max_attempts, enqueue.max_crashes, enqueue.headers)
        returning j.id into id;
        created := true;
        return next;
        return;
    end if;

    v_now := clock_timestamp();
    v_run_at := greatest(v_now, coalesce(enqueue.run_at, v_now + coalesce(enqueue.delay, '0')));
    v_problem := {schema}.problem(
        enqueue.kind, enqueue.payload, enqueue.queue, enqueue.priority, v_run_at,
        enqueue.run_at is not null and enqueue.delay is not null, enqueue.max_attempts, enqueue.max_crashes,
        extract(epoch from enqueue.timeout)::float8, enqueue.unique_key, enqueue.on_conflict, enqueue.headers);
    v_problem := coalesce(v_problem, {schema}.delay_problem(extract(epoch from enqueue.delay)::float8));
    if v_problem is null and num_nonnulls({enqueue.optional_names}, nullif(enqueue.after_failed, 'hold')) > 0 then
        v_problem := coalesce({schema}.options_problem(enqueue.unique_key, {enqueue.more_seconds}),
                              case when enqueue.after is not null then {schema}.parents_problem(enqueue.after) end);
    end if;
    if v_problem is not null then
        raise exception '%', v_problem using errcode = '22023';
    end if;
    if enqueue.unique_key is not null and enqueue.on_conflict = 'replace' and cardinality(enqueue.after) > 0 then
        perform {schema}.order_links();
    end if;
    select enqueue.kind, enqueue.payload, enqueue.queue, enqueue.priority, v_run_at as run_at, v_now as created_at,
           enqueue.max_attempts, enqueue.max_crashes, enqueue.timeout, enqueue.headers, {enqueue.rest_names}
      into v_job;
    v_added := {schema}.add_job(null, v_job);
    id := v_added.id;
    created := v_added.created;
    return next;
end
$fn$;

-- add_job: add one checked job with all that its options need, or find the job that holds its unique_key. Internal.
--
-- Params   p: the columns of new_job, and the other options as enqueue has them. p_id: the id that a bulk has reserved for
--          a job with a unique_key; null: the next one.
-- Returns  id and created, as enqueue. claimable: whether a job was added or replaced, and waits at no gate.
-- Sends    a wake-up for a job that it has replaced, unless that is part of a bulk. For a new row the trigger sends it.
create or replace function {schema}.add_job(p_id bigint, p record, out id bigint, out created boolean, out claimable boolean)
language plpgsql as $fn$
#variable_conflict use_column
declare
    v_gated    constant boolean := num_nonnulls(p.ordering_key, p.concurrency_key, p.rate_key, nullif(p.after, '{}')) > 0;
    v_gate     {schema}.gated;
    v_place    timestamptz;  -- the job's place in its lane, by its fair_key
    v_replaced boolean;
begin
    if v_gated then
        v_gate := row(null, null, p.run_at, p.ordering_key, coalesce(p.on_dead = 'hold', false), p.concurrency_key, p.concurrency_limit,
                      p.rate_key, p.rate_limit, p.rate_period, p.rate_cost, null, null, null);
    end if;
    if p.unique_key is null then
        if p.fair_key is not null and not v_gated and p.run_at <= p.created_at then
            v_place := ({schema}.turn_places(array[p.queue], array[p.priority], array[p.fair_key], array[p.fair_weight], '{}'))[1];
        end if;
        insert into {schema}.job as j (run_at, gated, {new_columns}, {kept_names})
        values (case when v_gated then {schema}.parked_at() else coalesce(v_place, p.run_at) end, nullif(v_gated, false),
                {p.new_columns}, {p.kept_stored})
        returning j.id, true into id, created;
        if v_gated then
            perform {schema}.add_gated(id, v_gate, p.after, p.after_failed);
        end if;
    else
        select x.id, x.created, x.replaced into id, created, v_replaced from {schema}.add_keyed(p_id, p, v_gated, v_gate) x;
        if not (created or v_replaced) then
            claimable := false;
            return;
        elsif v_replaced and not v_gated and p_id is null then
            perform {schema}.wake(p.queue, array[p.priority::smallint], p.run_at);
        end if;
    end if;
    if p.start_within is not null then
        perform {schema}.limit_start(array[id], array[p.start_within]);
    end if;
    if p.fair_key is not null and v_place is null then
        perform {schema}.take_turns(array[id]);
    end if;
    claimable := not v_gated;
end
$fn$;

-- new_job: the first values of a job's columns, from an element of a bulk. Internal.
--
-- PostgreSQL inlines this function, so that each bulk is read in one pass.
create or replace function {schema}.new_job(p_job jsonb, p_now timestamptz) returns table (
    kind text, payload jsonb, queue text, priority integer, run_at timestamptz, created_at timestamptz, max_attempts integer,
    max_crashes integer, timeout interval, headers jsonb
) language sql stable as $fn$
    select x.kind, coalesce(x.payload, '{}'), coalesce(x.queue, 'default'), coalesce(x.priority, 0),
           greatest(p_now, coalesce(x.run_at, p_now + make_interval(secs => coalesce(x.delay, 0)))), p_now,
           coalesce(x.max_attempts, 20), coalesce(x.max_crashes, 3), make_interval(secs => x.timeout), coalesce(x.headers, '{}')
      from jsonb_to_record(p_job) as x (kind text, payload jsonb, {plain_record})
$fn$;

-- enqueue_many: add many jobs in one statement. The result is the same as if enqueue was called for each.
--
-- Params   jobs: a JSON array of objects with the names of enqueue's parameters. run_at is ISO text; delay, timeout,
--          rate_period, unique_for and start_within are seconds; after is an array of ids.
-- Returns  one row per element: ord (from 1), id, created.
-- Order    The ids rise with the position in the array. Elements with a unique_key are added after the others, one by
--          one, in the order of their keys. So two bulks with common keys cannot deadlock.
-- Sends    at most one notification per queue, and one for gates.
-- Rights   as enqueue.
create or replace function {schema}.enqueue_many(jobs jsonb) returns table (ord integer, id bigint, created boolean)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    c_plain      constant text[] := array['kind', 'payload', 'on_conflict', 'as_given', {plain_texts}];
    -- Elements with one of these options need more checks. The others do not pay for them.
    c_more       constant text[] := array[{more_texts}];
    v_now        timestamptz := clock_timestamp();
    v_problem    text;
    v_plain      boolean;
    v_more       boolean := false;
    v_after      bigint[];
    v_ids        bigint[];
    v_gates      {schema}.gated[];
    v_children   bigint[];
    v_parents    bigint[];
    v_failed     text[];
    v_limited    bigint[];        -- jobs that must start in time
    v_within     interval[];
    v_keys       text[];          -- the fair_key of each job without a unique_key; null: no job has one
    v_places     timestamptz[];   -- their places, if they are due now
    v_queues     text[] := '{}';  -- the queues to wake at the end, with their priorities and times
    v_priorities smallint[] := '{}';
    v_at         timestamptz[] := '{}';
    v_added      record;
    r            record;
begin
    if jsonb_typeof(enqueue_many.jobs) is distinct from 'array' then
        raise exception 'jobs must be a JSON array' using errcode = '22023';
    end if;
    select format('job %s must be a JSON object, not %s', e.ordinality, jsonb_typeof(e.value)) into v_problem
      from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
     where jsonb_typeof(e.value) <> 'object'
     order by e.ordinality limit 1;
    if v_problem is null then
        enqueue_many.jobs := {schema}.all_declared(enqueue_many.jobs);
        v_plain := not exists (select from jsonb_array_elements(enqueue_many.jobs) as e (value) where e.value - c_plain <> '{}');
        if not v_plain then
            perform {schema}.warn_of_unknown(enqueue_many.jobs);
            v_more := exists (select from jsonb_array_elements(enqueue_many.jobs) as e (value) where e.value ?| c_more);
        end if;
    end if;
    begin
        if v_problem is null then
            select format('job %s: %s', p.ord, p.problem) into v_problem from (
                select e.ordinality as ord,
                       coalesce({schema}.problem(
                           x.kind, coalesce(e.value -> 'payload', '{}'), x.queue, x.priority,
                           coalesce(x.run_at, v_now + make_interval(secs => x.delay)), x.run_at is not null and x.delay is not null,
                           x.max_attempts, x.max_crashes, x.timeout, x.unique_key, coalesce(x.on_conflict, 'skip'),
                           coalesce(e.value -> 'headers', '{}')), {schema}.delay_problem(x.delay)) as problem
                  from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
                 cross join lateral jsonb_to_record(e.value) as x (
                       kind text, queue text, priority integer, run_at timestamptz, delay float8, max_attempts integer,
                       max_crashes integer, timeout float8, unique_key text, on_conflict text)) p
             where p.problem is not null
             order by p.ord limit 1;
        end if;
        if v_problem is null and v_more then
            select format('job %s: %s', p.ord, p.problem) into v_problem from (
                select e.ordinality as ord, {schema}.options_problem(x.unique_key, {x.more_names}) as problem
                  from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
                 cross join lateral jsonb_to_record(e.value) as x ({rest_record})
                 where e.value ?| c_more) p
             where p.problem is not null
             order by p.ord limit 1;
        end if;
    exception when data_exception then  -- the block writes nothing, so it takes no transaction id
        select 'job ' || e.ord || ': ' || t.problem into v_problem
          from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (job, ord)
         cross join lateral {schema}.type_problem(e.job) as t (problem)
         where t.problem is not null
         order by e.ord limit 1;
        if v_problem is null then
            raise;
        end if;
    end;
    if v_problem is null and v_plain then
        -- All jobs are plain rows. So one statement adds them, and its trigger sends the wake-ups.
        return query
        with added as (
            insert into {schema}.job as j (run_at, {new_columns})
            select n.run_at, {n.new_columns}
              from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
             cross join lateral {schema}.new_job(e.value, v_now) n
             order by e.ordinality
            returning j.id)
        select (row_number() over (order by a.id))::integer, a.id, true from added a;
        return;
    end if;
    if v_problem is null and v_more then
        select array_agg(distinct a.id) into v_after
          from jsonb_array_elements(enqueue_many.jobs) as e (value)
         cross join lateral jsonb_to_record(e.value) as x (after bigint[])
         cross join lateral unnest(x.after) as a (id);
        v_problem := case when v_after is not null then {schema}.parents_problem(v_after) end;
    end if;
    if v_problem is not null then
        raise exception '%', v_problem using errcode = '22023';
    end if;
    if v_after is not null and exists (
        select from jsonb_array_elements(enqueue_many.jobs) as e (value)
         where e.value ->> 'unique_key' is not null and e.value ->> 'on_conflict' = 'replace' and e.value ->> 'after' <> '[]') then
        perform {schema}.order_links();
    end if;

    -- The trigger stays silent until the end, when one wake-up is sent per queue. A failure undoes this setting too.
    perform set_config('pg_supervisor.quiet', 'on', true);
    v_ids := array(select nextval('{schema}.job_id_seq') from generate_series(1, jsonb_array_length(enqueue_many.jobs)));
    if v_more and exists (select from jsonb_array_elements(enqueue_many.jobs) as e (value) where e.value ->> 'fair_key' is not null) then
        select array_agg(x.key order by x.ord),
               {schema}.turn_places(array_agg(x.queue order by x.ord), array_agg(x.priority order by x.ord),
                                    array_agg(case when x.due then x.key end order by x.ord), array_agg(x.weight order by x.ord), '{}')
          into v_keys, v_places
          from (select e.ordinality as ord, n.queue, n.priority, (e.value ->> 'fair_weight')::integer as weight,
                       n.run_at <= v_now and not {schema}.names_gate(e.value) as due,
                       case when e.value ->> 'unique_key' is null then e.value ->> 'fair_key' end as key
                  from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
                 cross join lateral {schema}.new_job(e.value, v_now) n) x;
    end if;
    return query
    with plain as materialized (
        select e.ordinality::integer as ord, v_ids[e.ordinality] as id,
               v_more and {schema}.names_gate(e.value) as gated, n.*, {x.kept_values}
          from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
         cross join lateral {schema}.new_job(e.value, v_now) n
         cross join lateral jsonb_to_record(e.value) as x ({kept_record})
         where e.value ->> 'unique_key' is null
         order by e.ordinality),
    inserted as (
        insert into {schema}.job (id, run_at, gated, {new_columns}, {kept_names})
        select p.id, case when p.gated then {schema}.parked_at() else coalesce(v_places[p.ord], p.run_at) end, nullif(p.gated, false),
               {p.new_columns}, {p.kept_stored}
          from plain p)
    select p.ord, p.id, true from plain p;
    select coalesce(array_agg(w.queue), '{}'), coalesce(array_agg(w.priority), '{}'), coalesce(array_agg(w.at), '{}')
      into v_queues, v_priorities, v_at
      from (select n.queue, n.priority::smallint as priority, min(n.run_at) as at
              from jsonb_array_elements(enqueue_many.jobs) as e (value)
             cross join lateral {schema}.new_job(e.value, v_now) n
             where e.value ->> 'unique_key' is null and not (v_more and {schema}.names_gate(e.value))
             group by 1, 2) w;
    if v_more then
        select array_agg(row(v_ids[e.ordinality], null, n.run_at,
                             x.ordering_key, coalesce(x.on_dead = 'hold', false), x.concurrency_key, x.concurrency_limit,
                             x.rate_key, x.rate_limit, make_interval(secs => x.rate_period), x.rate_cost, null, null, null)::{schema}.gated
                         order by e.ordinality)
          into v_gates
          from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
         cross join lateral {schema}.new_job(e.value, v_now) n
         cross join lateral jsonb_to_record(e.value) as x ({more_record})
         where e.value ->> 'unique_key' is null and {schema}.names_gate(e.value);
        if v_gates is not null then
            select coalesce(array_agg(l.child), '{}'), coalesce(array_agg(l.parent), '{}'), coalesce(array_agg(l.failed), '{}')
              into v_children, v_parents, v_failed
              from (select distinct v_ids[e.ordinality] as child, a.id as parent, coalesce(x.after_failed, 'hold') as failed
                      from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
                     cross join lateral jsonb_to_record(e.value) as x (after bigint[], after_failed text)
                     cross join lateral unnest(x.after) as a (id)
                     where e.value ->> 'unique_key' is null) l;
            perform {schema}.add_gated_many(v_gates, v_children, v_parents, v_failed);
        end if;
        select array_agg(v_ids[e.ordinality]), array_agg(make_interval(secs => x.start_within)) into v_limited, v_within
          from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
         cross join lateral jsonb_to_record(e.value) as x (start_within float8)
         where e.value ->> 'unique_key' is null and x.start_within is not null;
        if v_limited is not null then
            perform {schema}.limit_start(v_limited, v_within);
        end if;
        if v_keys is not null then
            perform {schema}.take_turns(array(select v_ids[n] from generate_subscripts(v_keys, 1) n
                                               where v_keys[n] is not null and v_places[n] is null));
        end if;
    end if;

    for r in
        select e.ordinality::integer as ord, n.*, {x.rest_values}
          from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
         cross join lateral {schema}.new_job(e.value, v_now) n
         cross join lateral jsonb_to_record(e.value) as x ({rest_record})
         where x.unique_key is not null
         order by x.unique_key collate "C", e.ordinality
    loop
        v_added := {schema}.add_job(v_ids[r.ord], r);
        ord := r.ord;
        id := v_added.id;
        created := v_added.created;
        if v_added.claimable then
            v_queues := v_queues || r.queue;
            v_priorities := v_priorities || r.priority::smallint;
            v_at := v_at || r.run_at;
        end if;
        return next;
    end loop;
    perform set_config('pg_supervisor.quiet', 'off', true);
    perform {schema}.wake(b.queue, array_agg(distinct b.priority), min(b.at))
       from unnest(v_queues, v_priorities, v_at) as b (queue, priority, at)
      group by b.queue;
end
$fn$;

-- names_gate: whether the job of an element must wait at a gate. Internal.
create or replace function {schema}.names_gate(p_job jsonb) returns boolean
language sql immutable as $fn$
    select p_job ->> 'ordering_key' is not null or p_job ->> 'concurrency_key' is not null or p_job ->> 'rate_key' is not null
        or coalesce(p_job ->> 'after', '[]') <> '[]'
$fn$;

-- enqueue_batch: add jobs, and one more job that runs when all of them have ended.
--
-- Params   jobs: as for enqueue_many; may be empty. callback: the job that runs last, in the same form. Its
--          after_failed is `run` unless it is set. It also waits for the jobs in its own after. parents: ids of jobs of
--          the batch that were added earlier, any number.
-- Returns  one row per element of jobs, as enqueue_many, and one row with ord 0 for the callback.
-- Rights   as enqueue.
create or replace function {schema}.enqueue_batch(jobs jsonb, callback jsonb, parents bigint[] default '{}')
returns table (ord integer, id bigint, created boolean)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    v_problem text;
    v_after   bigint[] := coalesce(enqueue_batch.parents, '{}');
    c         record;
begin
    if jsonb_typeof(enqueue_batch.callback) is distinct from 'object' then
        raise exception 'callback must be a JSON object, not %', coalesce(jsonb_typeof(enqueue_batch.callback), 'null') using errcode = '22023';
    end if;
    enqueue_batch.callback := {schema}.completed_one(enqueue_batch.callback, 'callback: ');
    perform {schema}.warn_of_unknown(jsonb_build_array(enqueue_batch.callback));
    v_problem := {schema}.type_problem(enqueue_batch.callback);
    if v_problem is null then
        v_problem := {schema}.problem(enqueue_batch.callback);
    end if;
    if v_problem is null then
        select n.*, {x.rest_values} into c
          from {schema}.new_job(enqueue_batch.callback, clock_timestamp()) n, jsonb_to_record(enqueue_batch.callback) as x ({rest_record});
        v_problem := {schema}.parents_problem(c.after);
    end if;
    if v_problem is not null then
        raise exception 'callback: %', v_problem using errcode = '22023';
    end if;
    v_problem := case when array_position(v_after, null) is not null then 'parents must not hold null'
                      else replace({schema}.parents_problem(v_after), 'after:', 'parents:') end;
    if v_problem is not null then
        raise exception '%', v_problem using errcode = '22023';
    end if;
    if c.unique_key is not null and c.on_conflict = 'replace' then
        perform {schema}.order_links();
    end if;

    v_after := v_after || coalesce(c.after, '{}');
    for ord, id, created in select m.ord, m.id, m.created from {schema}.enqueue_many(enqueue_batch.jobs) m loop
        v_after := v_after || id;
        return next;
    end loop;
    c.after := v_after;
    c.after_failed := coalesce(c.after_failed, 'run');
    select 0, a.id, a.created into ord, id, created from {schema}.add_job(null, c) a;
    return next;
end
$fn$;
