-- Enqueueing a single job. core/model/options.py defines the types and the order of the options.

-- enqueue: enqueue one job in the caller's transaction. See docs/enqueue.md for a guide to the options.
--
-- Options that you omit take the values that the job's handler declares. Keys and tags can be templates that refer to
-- the job's arguments in braces.
--
-- Params   kind: the job's type, which selects its handler. payload: the handler's arguments, as a JSON object.
--          headers: metadata, as a JSON object. queue: the queue's name. The default is `default`. priority: -100 to
--          100, where lower numbers run first. The default is 0.
--          run_at, delay: when the job is due, as a time or as an interval from now. If you pass neither, or a time in
--          the past, it is due immediately. timeout: how long one run may take. progress_timeout: how long a run may go
--          without reporting progress. tags: labels for finding the job.
--          max_attempts, max_crashes: how many failed attempts (default 20) or worker crashes (default 3) make the job
--          dead. as_given: ignore the handler's declared options and leave templates as they are. Use it if your client
--          has already applied both.
--          unique_key: at most one queued or running job can have this key. on_conflict: what to do if the key is
--          taken. By default, a job of the same kind is kept, and a job of another kind causes an error (23505). `skip`
--          keeps any job, and `raise` always raises that error. `replace` overwrites a queued job with the new payload
--          and options, and adds a job that waits for a running one, which is then not queued again. It raises the
--          error for another kind, and for a workflow that has started a step or a child job. Except with `raise`, a job
--          that is being cancelled gets a successor that waits for it.
--          unique_states: the states in which the job holds its key, out of `queued`, `running`, `done`, `dead` and
--          `cancelled`. The default is the first two, or the first three with `unique_for`. A workflow that has begun a
--          step counts as running until it finishes. unique_for: how long a finished job holds its key, counted from
--          the enqueue. max_delay: however often `replace` postpones the job, it is due at most this long after the
--          first of these calls, or at the time that the first call asked for if that is later.
--          ordering_key: jobs with the same key run one at a time, in id order. on_dead: whether a dead job lets the
--          next job of its key run (`next`) or blocks it (`hold`).
--          concurrency_key, concurrency_limit: at most `concurrency_limit` jobs with the same key run at once.
--          rate_key, rate_limit, rate_period: at most `rate_limit` jobs with the same key start in any `rate_period`,
--          evenly spaced. rate_cost: how much of the limit this job uses. The default is 1.
--          fair_key: jobs with different keys are scheduled round-robin within their queue. fair_weight: the key's
--          relative share, 1 to 10.
--          after: the ids of prerequisite jobs, which must succeed first. after_failed: what to do if a prerequisite is
--          dead or cancelled: wait for it to be retried (`hold`), `cancel` this job, or `run` it anyway.
--          start_within: cancel the job as expired if it has not started this long after it was due.
--          finish_within: stop the job and mark it dead if it has not succeeded this long after it was due.
-- Returns  one row with the `id` of the new job, or of the job that holds the unique key, and whether it was `created`.
-- Locks    If another open transaction has just used the unique_key, this waits for it to commit or roll back. No other
--          key is locked. Replacements that have prerequisites are serialized (order_links).
-- Rights   those of its owner. A producer needs only EXECUTE, and no table privileges.
create or replace function {schema}.enqueue(kind text, payload jsonb default '{}', {all_signature})
returns table (id bigint, created boolean)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
<<enqueue>>
declare
    batch_window     interval;  -- only a handler's declaration sets it; the label lets it be named like a parameter
    v_now            timestamptz;
    v_run_at         timestamptz;
    v_declared       jsonb;
    v_is_common_case boolean;
    v_option_count   integer;
    v_problem        text;
    v_job            record;
    v_added          record;
    v_caller         text := enqueue.headers ->> {caller_header};
begin
    if v_caller is not null then
        enqueue.headers := enqueue.headers - {caller_header};
        select e.id, e.created into id, created from {schema}.enqueue(enqueue.kind, enqueue.payload, {enqueue.all_arguments}) e;
        if created then
            {seam.enqueued_by(array[id], v_caller)}
        end if;
        if enqueue.on_conflict = any ({replacing}) then
            {seam.replaced_by(array[id], v_caller)}
        end if;
        return next;
        return;
    end if;

    -- Omitted options come from the handler's declared values, and then from the defaults.
    if num_nulls(nullif(enqueue.as_given, false), enqueue.queue, enqueue.priority, enqueue.max_attempts, enqueue.max_crashes) > 0 then
        select coalesce(enqueue.queue, h.options ->> 'queue', {default_queue}),
               coalesce(enqueue.priority, (h.options ->> 'priority')::integer, {default_priority}),
               coalesce(enqueue.max_attempts, (h.options ->> 'max_attempts')::integer, {default_max_attempts}),
               coalesce(enqueue.max_crashes, (h.options ->> 'max_crashes')::integer, {default_max_crashes}),
               h.options - '{queue,priority,max_attempts,max_crashes}'::text[]
          into enqueue.queue, enqueue.priority, enqueue.max_attempts, enqueue.max_crashes, v_declared
          from (select) as single_row left join {schema}.handler h on h.kind = enqueue.kind and enqueue.as_given is not true;
        if v_declared <> '{}' or enqueue.as_given is not true and strpos(concat({enqueue.keys_names}, array_to_string(enqueue.tags, '')), '{') > 0 then
            -- The function completed applies the declared options and fills in the templates.
            select {x.declared_completed} into {enqueue.declared_names}
              from jsonb_to_record({schema}.completed(
                       jsonb_strip_nulls(jsonb_build_object({enqueue.declared_pairs})) || jsonb_build_object('payload', enqueue.payload),
                       v_declared, '')) as x ({declared_record});
        end if;
    end if;

    -- Fast path. PostgreSQL prepares every node of an expression again in each transaction, so these checks are small
    -- and cover only the common case. If the result is false or null, the full checks follow below.
    v_is_common_case := array[enqueue.after_failed, jsonb_typeof(enqueue.payload), jsonb_typeof(enqueue.headers)] = '{hold,object,object}'
        and coalesce(enqueue.on_conflict, 'skip') = any ({conflict_modes})
        and 1 <= all (array[octet_length(enqueue.kind), octet_length(enqueue.queue), enqueue.max_attempts, enqueue.max_crashes])
        and {max_name_bytes} >= all (array[octet_length(enqueue.kind), octet_length(enqueue.queue)])
        and {small_json} > greatest(pg_column_size(enqueue.payload), pg_column_size(enqueue.headers))
        and enqueue.priority between {min_priority} and {max_priority};
    v_option_count := num_nonnulls(enqueue.run_at, enqueue.delay, enqueue.timeout, enqueue.unique_key, {enqueue.optional_names});
    v_now := clock_timestamp();
    if v_is_common_case and v_option_count = 0 then
        insert into {schema}.job as j (kind, payload, queue, priority, max_attempts, max_crashes, headers, run_at, created_at)
        values (enqueue.kind, enqueue.payload, enqueue.queue, enqueue.priority, enqueue.max_attempts, enqueue.max_crashes, enqueue.headers,
                v_now, v_now)
        returning j.id, true into id, created;
        return next;
        return;
    end if;

    v_run_at := greatest(v_now, coalesce(enqueue.run_at, v_now + enqueue.delay));
    -- Second fast path: the only options are a due time within a year, and keys that have no limits.
    if (v_is_common_case and v_run_at < v_now + interval '365 days' and (enqueue.run_at is null or enqueue.delay is null)
        and v_option_count = num_nonnulls(enqueue.run_at, enqueue.delay, enqueue.unique_key, enqueue.ordering_key, enqueue.fair_key)
        and ('' = any (array[enqueue.unique_key, enqueue.ordering_key, enqueue.fair_key])) is not true
        and octet_length(concat(enqueue.unique_key, enqueue.ordering_key, enqueue.fair_key)) <= {max_key_bytes}) is not true then
        v_problem := {schema}.problem(
            enqueue.kind, enqueue.payload, enqueue.queue, enqueue.priority, v_run_at,
            enqueue.run_at is not null and enqueue.delay is not null, enqueue.max_attempts, enqueue.max_crashes,
            extract(epoch from enqueue.timeout)::float8, enqueue.unique_key, enqueue.on_conflict, enqueue.headers);
        v_problem := coalesce(v_problem, {schema}.delay_problem(extract(epoch from enqueue.delay)::float8));
        if v_problem is null and num_nonnulls({enqueue.optional_names}, nullif(enqueue.after_failed, 'hold')) > 0 then
            v_problem := coalesce({schema}.options_problem(enqueue.unique_key, {enqueue.extra_seconds}),
                                  {seam.validate(enqueue.after)});
        end if;
        if v_problem is not null then
            raise exception '%', v_problem using errcode = '22023';
        end if;
        if enqueue.batch_window is not null then
            if enqueue.run_at is null and enqueue.delay is null then
                v_run_at := {schema}.window_end(v_now, extract(epoch from enqueue.batch_window)::float8);
            end if;
            v_option_count := v_option_count - 1;
        end if;
        if enqueue.progress_timeout is not null then
            enqueue.headers := enqueue.headers || jsonb_build_object({progress_header}, extract(epoch from enqueue.progress_timeout)::float8);
        end if;
        if enqueue.max_delay is not null then
            enqueue.headers := enqueue.headers || {core.due_by_header(greatest(v_run_at, v_now + enqueue.max_delay), 0)};
        end if;
    end if;
    if v_option_count = num_nonnulls(enqueue.run_at, enqueue.delay, enqueue.timeout) then  -- a plain insert is enough
        insert into {schema}.job as j (kind, payload, queue, priority, max_attempts, max_crashes, headers, run_at, created_at, timeout)
        values (enqueue.kind, enqueue.payload, enqueue.queue, enqueue.priority, enqueue.max_attempts, enqueue.max_crashes, enqueue.headers,
                v_run_at, v_now, enqueue.timeout)
        returning j.id, true into id, created;
        return next;
        return;
    end if;
    {seam.before_enqueue(enqueue)}
    select enqueue.kind, enqueue.payload, enqueue.queue, enqueue.priority, v_run_at as run_at, v_now as created_at,
           enqueue.max_attempts, enqueue.max_crashes, enqueue.timeout, enqueue.headers, {enqueue.unique_and_extra_names}
      into v_job;
    if v_option_count = num_nonnulls(enqueue.run_at, enqueue.delay, enqueue.timeout, enqueue.unique_key)
       and (enqueue.on_conflict = any ({replacing})) is not true then
        return query select k.id, k.created from {schema}.add_keyed(null, v_job, false, null) k;  -- all that add_job would do
        return;
    end if;
    v_added := {schema}.add_job(null, v_job);
    id := v_added.id;
    created := v_added.created;
    return next;
end
$fn$;

-- add_job: insert one validated job with any options, or find the job that holds its unique_key. Internal.
--
-- Params   p: the columns of new_job, plus the other options of enqueue. p_id: the id that a bulk enqueue reserved for
--          a job with a unique_key, or null to take the next id.
-- Returns  id and created, as enqueue. claimable: whether a job was inserted or replaced and is not parked.
-- Sends    a wake-up for a replaced job, except in a bulk enqueue. For a new row, the trigger sends it.
create or replace function {schema}.add_job(p_id bigint, p record, out id bigint, out created boolean, out claimable boolean)
language plpgsql as $fn$
#variable_conflict use_column
declare
    v_gated    constant boolean := num_nonnulls(p.ordering_key, p.concurrency_key, p.rate_key, nullif(p.after, '{}')) > 0;
    v_gate     {schema}.gated;
    v_place    timestamptz;  -- the job's place in its lane, by its fair_key
    v_holders  bigint[] := '{}';  -- the job being replaced, which must not count as ahead of it
    v_replaced boolean;
begin
    {seam.before_insert()}
    if p.unique_key is null then
        insert into {schema}.job as j (run_at, gated, {new_columns}, {column_option_names})
        values (case when v_gated then {schema}.parked_at() else p.run_at end, nullif(v_gated, false),
                {p.new_columns}, {p.column_option_stored})
        returning j.id, true into id, created;
        {seam.inserted(id, p, v_gated, v_gate)}
    else
        select x.id, x.created, x.replaced into id, created, v_replaced from {schema}.add_keyed(p_id, p, v_gated, v_gate) x;
        if (created or v_replaced) is not true then
            claimable := false;
            return;
        elsif v_replaced and not v_gated and p_id is null then
            perform {schema}.wake(p.queue, array[p.priority::smallint], p.run_at);
        end if;
    end if;
    {seam.added(id, p, v_place)}
    claimable := not v_gated;
end
$fn$;
