-- Bulk enqueue: many jobs in one statement, with the same result as calling enqueue (030_enqueue.sql) for each.
--
--   jobs with only basic options  one insert
--   jobs without a unique_key     one insert, then one call each for gates, deadlines and fair positions
--   jobs with a unique_key        the same, through add_all_keyed; one at a time if that cannot resolve a conflict
--
-- Placeholders such as extra_record and column_option_names expand to lists of job options
-- (core/db/schema/option_lists.py).

-- new_job: the initial column values for one element of a bulk enqueue. Internal; inlined, so the input is read once.
create or replace function {schema}.new_job(p_job jsonb, p_now timestamptz) returns table (
    kind text, payload jsonb, queue text, priority integer, run_at timestamptz, created_at timestamptz, max_attempts integer,
    max_crashes integer, timeout interval, headers jsonb
) language sql stable as $fn$
    select x.kind, coalesce(x.payload, '{}'), coalesce(x.queue, {default_queue}), coalesce(x.priority, {default_priority}),
           greatest(p_now, coalesce(x.run_at, p_now + make_interval(secs => x.delay), {schema}.window_end(p_now, x.batch_window))), p_now,
           coalesce(x.max_attempts, {default_max_attempts}), coalesce(x.max_crashes, {default_max_crashes}), make_interval(secs => x.timeout),
           case when x.progress_timeout is null and x.max_delay is null then coalesce(x.headers, '{}')
                else coalesce(x.headers, '{}') || jsonb_strip_nulls(jsonb_build_object({progress_header}, x.progress_timeout))
                     || case when x.max_delay is null then '{}' else {core.due_by_header(d.due_by, 0)} end end
      from jsonb_to_record(p_job) as x (kind text, payload jsonb, {plain_record}, progress_timeout float8, max_delay float8, batch_window float8)
     cross join lateral (select greatest(x.run_at, p_now + make_interval(secs => greatest(x.delay, x.max_delay)),
                                         case when x.run_at is null and x.delay is null
                                              then {schema}.window_end(p_now, x.batch_window) end) as due_by) d
$fn$;

-- names_gate: whether an element has options that can block it at a gate (core/features/keys/sql/gates.sql). Internal.
create or replace function {schema}.names_gate(p_job jsonb) returns boolean
language sql immutable as $fn$
    select p_job ->> 'ordering_key' is not null or p_job ->> 'concurrency_key' is not null or p_job ->> 'rate_key' is not null
        or coalesce(p_job ->> 'after', '[]') <> '[]'
$fn$;

-- new_jobs: the jobs of a bulk enqueue with all their options, in the parameter types of enqueue. Internal; inlined.
--
-- Params   p_jobs: the elements. p_each: null, or `each` of enqueue_many; then p_jobs has one element.
create or replace function {schema}.new_jobs(p_jobs jsonb, p_each jsonb, p_now timestamptz) returns table (
    ord integer, kind text, payload jsonb, queue text, priority integer, run_at timestamptz, created_at timestamptz,
    max_attempts integer, max_crashes integer, timeout interval, headers jsonb, gated boolean, {unconverted_columns}
) language sql stable as $fn$
    select coalesce(own.ord, x.ord)::integer, x.kind, coalesce(own.payload, x.payload), x.queue, x.priority, x.run_at, x.created_at,
           x.max_attempts, x.max_crashes, x.timeout, x.headers, x.gated, {x.unconverted_own}
      from (select e.ord, n.*, {schema}.names_gate(e.job) as gated, {x.unique_and_extra_values}
              from jsonb_array_elements(p_jobs) with ordinality as e (job, ord)
             cross join lateral {schema}.new_job(e.job, p_now) n
             cross join lateral jsonb_to_record(e.job) as x ({unique_and_extra_record})
            offset 0) x  -- each element is read once, however many jobs it stands for
      left join rows from (jsonb_array_elements(p_each -> 'payload'), {keys_lists})
                with ordinality as own (payload, {keys_names}, ord) on true
$fn$;

-- long_form: expand `like` and `each` of enqueue_many into one element per job. Internal; inlined.
--
-- Returns  job: the element. payload, keys_fit: for checks that can avoid building the element.
create or replace function {schema}.long_form(p_like jsonb, p_each jsonb)
returns table (ord bigint, job jsonb, payload jsonb, keys_fit boolean)
language sql stable as $fn$
    select own.ord, p_like || jsonb_strip_nulls(jsonb_build_object({own.keys_pairs})) || jsonb_build_object('payload', own.payload),
           own.payload, least({own.keys_bytes}) >= 1 and greatest({own.keys_bytes}) <= {max_key_bytes}
      from rows from (jsonb_array_elements(p_each -> 'payload'), {keys_lists}) with ordinality as own (payload, {keys_names}, ord)
$fn$;

-- each_problem: describe what is wrong with `each` of enqueue_many; null if nothing is. Internal.
create or replace function {schema}.each_problem(p_like jsonb, p_each jsonb) returns text
language plpgsql stable as $fn$
declare
    v_count integer := case when jsonb_typeof(p_each -> 'payload') = 'array' then jsonb_array_length(p_each -> 'payload') end;
begin
    if coalesce(v_count, 0) = 0 or exists (
        select from jsonb_each(case when v_count > 0 then p_each - 'payload' end) as k (name, keys)
         where k.name <> all (array[{keys_texts}]) or p_like ->> k.name is null
            or case when jsonb_typeof(k.keys) = 'array' then jsonb_array_length(k.keys) <> v_count else true end) then
        return 'each must have an array of payloads, and may have arrays of the same length for the keys that like has';
    end if;
    -- Run the full check only for jobs whose payload or keys fail the quick check.
    return (select format('job %s: %s', p.ord, p.problem)
              from (select l.ord, {schema}.problem(l.job) as problem
                      from {schema}.long_form(p_like, p_each) l
                     where jsonb_typeof(l.payload) <> 'object' or not l.keys_fit
                        or {schema}.json_problem('payload', l.payload, {max_payload_bytes}) is not null
                    offset 0) p
             where p.problem is not null
             order by p.ord limit 1);
end
$fn$;

-- add_all_keyed: the set-based form of add_keyed, for a bulk enqueue. Internal. It sets up no gates and sends no
-- wake-up.
--
-- It takes the keys in sorted order, and then checks who holds each. If any conflict remains unresolved, it rolls
-- everything back to release the keys, because taking one later, out of order, could deadlock with another bulk
-- enqueue. The first pass assumes that all keys are free, because `on conflict` searches the index twice per job.
-- Params   p_jobs, p_each, p_now: as in new_jobs. p_ids: an id for each job. p_keyed: how many have a key. Their
--          unique_states must include queued and running, and the transaction must be READ COMMITTED. p_mode: the
--          on_conflict of all jobs, or null if each has its own.
-- Returns  ids: p_ids, with the holder's id for each skipped job. Null if nothing was done, because a conflict needs
--          more than a skip, or a key changed hands meanwhile. The other arrays: the lanes to wake.
create or replace function {schema}.add_all_keyed(
    p_jobs jsonb, p_each jsonb, p_now timestamptz, p_ids bigint[], p_keyed integer, p_mode text,
    out ids bigint[], out queues text[], out priorities smallint[], out ats timestamptz[]
) language plpgsql {pinned_scans} as $fn$
declare
    v_any_holds     constant boolean := exists (select from {schema}.unique_hold h order by h.unique_key);
    v_all_new       boolean := not v_any_holds;  -- as far as is known
    v_prior_holders bigint[];                    -- as id_if_skipped, when the insert began. Null if all jobs were inserted
    v_is_resolved   boolean;
begin
    loop
        begin
            if v_all_new then
                with added as (
                    insert into {schema}.job as j (id, run_at, unique_key, gated, {new_columns}, {column_option_names})
                    select p_ids[n.ord], case when n.gated then {schema}.parked_at() else n.run_at end, n.unique_key,
                           nullif(n.gated, false), {n.new_columns}, {n.column_option_stored}
                      from {schema}.new_jobs(p_jobs, p_each, p_now) n
                     where n.unique_key is not null
                     order by n.unique_key collate "C"
                    returning j.queue, j.priority, j.run_at, j.gated)
                select array_agg(l.queue), array_agg(l.priority), array_agg(l.at) into queues, priorities, ats
                  from (select a.queue, a.priority, min(a.run_at) as at from added a where a.gated is null group by 1, 2) l;
            else
                with added as (
                    insert into {schema}.job as j (id, run_at, unique_key, gated, {new_columns}, {column_option_names})
                    select p_ids[n.ord], case when n.gated then {schema}.parked_at() else n.run_at end, n.unique_key, nullif(n.gated, false),
                           {n.new_columns}, {n.column_option_stored}
                      from {schema}.new_jobs(p_jobs, p_each, p_now) n
                     where n.unique_key is not null and not (v_any_holds and exists (select from {schema}.key_holder(n.unique_key) offset 0))
                     order by n.unique_key collate "C", n.ord
                        on conflict (unique_key) where unique_key is not null do nothing
                    returning j.queue, j.priority, j.run_at, j.gated),
                lanes as (
                    select a.queue, a.priority, min(a.run_at) filter (where a.gated is null) as at, count(*) as jobs from added a group by 1, 2)
                select array_agg(l.queue), array_agg(l.priority), array_agg(l.at),
                       case when coalesce(sum(l.jobs), 0) < p_keyed then array(
                           select coalesce((select {core.id_if_skipped(n, h)} from {schema}.hold_of(n.unique_key) h where v_any_holds),
                                           (select {core.id_if_skipped(n, j)} from {schema}.job j where j.unique_key = n.unique_key), 0)
                             from {schema}.new_jobs(p_jobs, p_each, p_now) n order by n.ord) end
                  into queues, priorities, ats, v_prior_holders
                  from lanes l;
            end if;
            if exists (select from {schema}.key_hold h order by h.key) then
                perform from {schema}.new_jobs(p_jobs, p_each, p_now) n
                 where exists (select from {schema}.key_hold h where h.key = n.unique_key and not h.ordering offset 0) limit 1;
                if found then
                    raise exception 'a job has to wait for the last one of its key' using errcode = 'QS003';
                end if;
            end if;
            ids := p_ids;
            if v_prior_holders is not null or exists (select from {schema}.unique_hold h order by h.unique_key) then
                select array_agg(k.id order by k.ord),
                       bool_and(case when k.added then k.id = p_ids[k.ord] else k.id <> 0 end)
                  into ids, v_is_resolved
                  from (select n.ord, n.in_row = p_ids[n.ord] as added,
                               case when n.unique_key is null then p_ids[n.ord] else coalesce(n.held, n.in_row, v_prior_holders[n.ord], 0) end as id
                          from (select n.ord, n.unique_key,
                                       (select {core.id_if_skipped(n, h)} from {schema}.hold_of(n.unique_key) h) as held,
                                       (select case when j.id = p_ids[n.ord] then j.id else {core.id_if_skipped(n, j)} end
                                          from {schema}.job j where j.unique_key = n.unique_key) as in_row
                                  from {schema}.new_jobs(p_jobs, p_each, p_now) n offset 0) n) k;
                if not v_is_resolved then
                    raise exception 'undecided' using errcode = 'QS003';
                end if;
            end if;
            if p_jobs @? '$[*].unique_for' then
                select bool_and({schema}.hold_key(n.unique_key, ids[n.ord], n.kind, n.created_at, n.unique_for, n.unique_states, null))
                  into v_is_resolved
                  from {schema}.new_jobs(p_jobs, p_each, p_now) n
                 where n.unique_for is not null and ids[n.ord] = p_ids[n.ord];
                if not v_is_resolved then
                    raise exception 'a successor has taken a key' using errcode = 'QS003';
                end if;
            end if;
            return;
        exception
            when unique_violation then
                if not v_all_new then
                    raise;
                end if;
                v_all_new := false;
            when sqlstate 'QS003' or deadlock_detected then
                ids := null;
                queues := null;
                priorities := null;
                ats := null;
                return;
        end;
    end loop;
end
$fn$;

-- own_key_conflict: the first job of a bulk enqueue whose key is held by a job that is making this call. Internal.
--
-- Params   p_callers: the ids of those jobs. The others: as in new_jobs.
-- Returns  its position and the holder, or nulls.
create or replace function {schema}.own_key_conflict(p_jobs jsonb, p_each jsonb, p_callers jsonb, out ord integer, out id bigint)
language plpgsql stable {pinned_joins} as $fn$
declare
    v_ids  bigint[];
    v_keys text[];
begin
    select array_agg(j.id), array_agg(j.key) into v_ids, v_keys
      from jsonb_array_elements(p_callers) as c (id)
     cross join lateral (select x.id, {schema}.key_of(x.id, x.unique_key) as key from {schema}.job x where x.id = c.id::bigint offset 0) j
     where j.id = coalesce((select h.id from {schema}.key_holder(j.key) h), (select x.id from {schema}.job x where x.unique_key = j.key));
    if v_keys is not null then
        select n.ord, v_ids[array_position(v_keys, n.unique_key)] into ord, id from {schema}.new_jobs(p_jobs, p_each, now()) n
         where n.unique_key = any (v_keys) order by n.ord limit 1;
    end if;
end
$fn$;

-- enqueue_many: enqueue many jobs in one statement. The result is the same as calling `enqueue` for each.
--
-- The server needs up to a few kilobytes of memory for each job of a call, so send at most about 10,000 at a time.
--
-- Params   jobs: a JSON array of objects whose keys are the parameter names of `enqueue`. Write `run_at` as ISO 8601
--          text, `after` as an array of ids, and every interval as a number of seconds. If the jobs differ only in
--          their payloads and keys, this form is much faster: `{"like": {"kind": "mail"}, "each": {"payload": [...],
--          "unique_key": [...]}}`. A key in `each` must also be set in `like`, and overrides it. An unknown option is an error.
-- Returns  one row per job, with its position `ord` (from 1), its `id` and whether it was `created`.
-- Order    Ids increase with the position. Jobs with a unique_key are inserted sorted by key, so two calls with
--          overlapping keys cannot deadlock. A claim or a sweep can, in spite of SKIP LOCKED: if a job's replacement
--          commits just as they lock the job, the server makes them wait for the next one. Then this call starts over.
-- Sends    at most one notification per queue, and one for gates.
-- Rights   as enqueue.
create or replace function {schema}.enqueue_many(jobs jsonb) returns table (ord integer, id bigint, created boolean)
language plpgsql security definer set search_path = pg_catalog, pg_temp
set plan_cache_mode = force_generic_plan set jit = off set work_mem = '32MB' as $fn$
#variable_conflict use_column
declare
    c_plain_options constant text[] := array['kind', 'payload', 'on_conflict', 'as_given', {plain_texts}];
    -- Elements with one of these options need more checks. The others do not pay for them.
    c_extra_options constant text[] := array[{extra_texts}];
    c_min_set_size  constant integer := 20;  -- fewer unique keys are not worth the subtransaction of add_all_keyed
    v_now           timestamptz := clock_timestamp();
    v_template      jsonb;
    v_each          jsonb;                   -- the payloads and keys that go with v_template
    v_mode          text;                    -- the on_conflict of all jobs, from the Python client
    v_callers       jsonb;                   -- the ids of the running jobs that make this call
    v_given         jsonb;                   -- the jobs without their handlers' options
    v_problem       text;
    v_all_plain     boolean;
    v_has_extra     boolean := false;
    v_has           record;                  -- how many jobs there are, and which features they use
    v_after         bigint[];                -- the ids of all prerequisites
    v_ids           bigint[];                -- an id for each job
    v_result_ids    bigint[];                -- the same, with the holder's id where a job's unique_key was taken
    v_one_by_one    boolean;                 -- the jobs with a unique_key are added one by one
    v_places        timestamptz[];           -- by fair_key; -infinity: the job has none yet
    v_queues        text[];                  -- the queues to wake at the end, with their priorities and times
    v_priorities    smallint[];
    v_run_ats       timestamptz[];
    v_added         record;
    r               record;
begin
    if enqueue_many.jobs -> 'mode' is not null then  -- see 029_unique_keys.sql
        if enqueue_many.jobs ? 'caller' then  -- as in CALLER_HEADER (model/steps.py)
            for ord, id, created in select e.* from {schema}.enqueue_many(enqueue_many.jobs - 'caller') e loop
                if created then
                    v_ids := v_ids || id;
                end if;
                if enqueue_many.jobs ->> 'mode' = any ({replacing}) then
                    v_result_ids := v_result_ids || id;
                end if;
                return next;
            end loop;
            if v_result_ids is not null then
                {seam.replaced_by(v_result_ids, enqueue_many.jobs ->> 'caller')}
            end if;
            {seam.enqueued_by(v_ids, enqueue_many.jobs ->> 'caller')}
            return;
        end if;
        v_mode := enqueue_many.jobs ->> 'mode';
        v_callers := enqueue_many.jobs -> 'callers';
        enqueue_many.jobs := enqueue_many.jobs -> 'jobs';
    end if;
    if enqueue_many.jobs -> 'part' is not null then  -- see 032_bulk_parts.sql
        v_ids := array(select jsonb_array_elements(enqueue_many.jobs -> 'ids')::bigint);
        v_now := enqueue_many.jobs ->> 'at';
        perform {schema}.check_reserved(v_ids, v_now);
        enqueue_many.jobs := enqueue_many.jobs -> 'part';
    end if;
    if enqueue_many.jobs ?& '{like,each}' and jsonb_typeof(enqueue_many.jobs) = 'object' then
        v_each := enqueue_many.jobs -> 'each';
        v_template := enqueue_many.jobs -> 'like';
        v_problem := {schema}.each_problem(v_template, v_each);
        if v_problem is not null then
            raise exception '%', v_problem using errcode = '22023';
        end if;
        enqueue_many.jobs := jsonb_build_array(v_template);
        -- Templates in keys and tags are filled in from each payload, so such jobs need the long form.
        if v_template -> 'as_given' is distinct from 'true' and ((v_each - 'payload')::text like '{%{%' or exists (
            select from unnest(array[{keys_texts}, 'tags']) as k (name)
             where concat(v_template ->> k.name, (select h.options ->> k.name from {schema}.handler h where h.kind = v_template ->> 'kind')) like '%{%')) then
            select jsonb_agg(l.job order by l.ord), null into enqueue_many.jobs, v_each from {schema}.long_form(v_template, v_each) l;
        end if;
    end if;
    if jsonb_typeof(enqueue_many.jobs) is distinct from 'array' then
        raise exception 'jobs must be a JSON array' using errcode = '22023';
    end if;
    select format('job %s must be a JSON object, not %s', e.ordinality, jsonb_typeof(e.value)) into v_problem
      from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
     where jsonb_typeof(e.value) <> 'object'
     order by e.ordinality limit 1;
    if v_problem is null then
        v_given := enqueue_many.jobs;
        enqueue_many.jobs := {schema}.all_declared(v_given);
        v_all_plain := not exists (select from jsonb_array_elements(enqueue_many.jobs) as e (value) where e.value - c_plain_options <> '{}');
        if not v_all_plain then
            perform {schema}.reject_unknown(v_given);
            v_has_extra := exists (select from jsonb_array_elements(enqueue_many.jobs) as e (value) where e.value ?| c_extra_options);
        end if;
    end if;
    begin
        if v_problem is null then
            select format('job %s: %s', p.ord, p.problem) into v_problem from (
                select e.ordinality as ord,
                       coalesce({schema}.problem(
                           x.kind, coalesce(e.value -> 'payload', '{}'), x.queue, x.priority,
                           coalesce(x.run_at, v_now + make_interval(secs => x.delay)), x.run_at is not null and x.delay is not null,
                           x.max_attempts, x.max_crashes, x.timeout, x.unique_key, x.on_conflict,
                           coalesce(e.value -> 'headers', '{}')), {schema}.delay_problem(x.delay)) as problem
                  from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
                 cross join lateral jsonb_to_record(e.value) as x (
                       kind text, queue text, priority integer, run_at timestamptz, delay float8, max_attempts integer,
                       max_crashes integer, timeout float8, unique_key text, on_conflict text)) p
             where p.problem is not null
             order by p.ord limit 1;
        end if;
        if v_problem is null and v_has_extra then
            select format('job %s: %s', p.ord, p.problem) into v_problem from (
                select e.ordinality as ord, {schema}.options_problem(x.unique_key, {x.extra_names}) as problem
                  from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
                 cross join lateral jsonb_to_record(e.value) as x ({unique_and_extra_record})
                 where e.value ?| c_extra_options) p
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
    if v_problem is null and v_all_plain and v_each is null and v_ids is null then
        -- All jobs have only basic options, so one statement inserts them and its trigger sends the wake-ups.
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
    {seam.validate_many()}
    if v_problem is not null then
        raise exception '%', v_problem using errcode = '22023';
    end if;
    {seam.before_enqueue_many()}

    select count(*) * max(k.times) as jobs, count(e.job ->> 'unique_key') * max(k.times) as keyed,
           bool_and(e.job -> 'unique_states' is null or e.job -> 'unique_states' @> '["queued", "running"]') as keys_in_rows,
           bool_or(v_has_extra and {schema}.names_gate(e.job)) as gates, bool_or(v_has_extra and e.job ? 'fair_key') as turns,
           bool_or(v_has_extra and e.job ?| '{start_within,finish_within}') as limits
      into v_has
      from jsonb_array_elements(enqueue_many.jobs) as e (job),
           (select coalesce(jsonb_array_length(v_each -> 'payload'), 1) as times offset 0) k;

    if v_callers is not null and v_has.keyed > 0 then
        v_added := {schema}.own_key_conflict(enqueue_many.jobs, v_each, v_callers);
        if v_added.id is not null then
            {core.return_refusal(v_added.ord, v_added.id, v_has.jobs)}
        end if;
    end if;

    -- Unique keys need several inserts, so silence the trigger and send one wake-up per queue at the end. An error
    -- rolls this setting back too.
    if v_has.keyed > 0 then
        perform set_config('pg_supervisor.quiet', 'on', true);
    end if;
    if v_ids is null then
        v_ids := array(select nextval('{schema}.job_id_seq') from (select generate_series(1, v_has.jobs)) n);
    elsif cardinality(v_ids) is distinct from v_has.jobs then
        raise exception 'ids must have one id for each job' using errcode = '22023';
    end if;
    v_result_ids := v_ids;
    v_one_by_one := v_has.keyed > 0;
    if v_has.keyed >= c_min_set_size and v_has.keys_in_rows and current_setting('transaction_isolation') = 'read committed' then
        v_added := {schema}.add_all_keyed(enqueue_many.jobs, v_each, v_now, v_ids, v_has.keyed::integer, v_mode);
        v_one_by_one := v_added.ids is null;
        v_result_ids := coalesce(v_added.ids, v_ids);
        v_queues := v_queues || v_added.queues;
        v_priorities := v_priorities || v_added.priorities;
        v_run_ats := v_run_ats || v_added.ats;
    end if;
    if v_one_by_one and v_has.keyed = 1 then  -- a refusal has nothing to undo, so this needs no subtransaction
        {core.add_keyed_jobs()}
    elsif v_one_by_one then
        for attempt in 1 .. 3 loop
            begin
                {core.add_keyed_jobs()}
                if v_added.created is null then
                    raise exception 'refused' using errcode = 'QS003';
                end if;
                exit;
            exception
                when sqlstate 'QS003' then
                    exit;  -- v_added still has the refusal
                when deadlock_detected then  -- the block has released its keys, so the other side goes on
                    if attempt = 3 then
                        raise;
                    end if;
            end;
        end loop;
    end if;
    if v_one_by_one then
        if v_added.created is null then
            perform set_config('pg_supervisor.quiet', 'off', true);
            {core.return_refusal(r.ord, v_added.id, v_has.jobs)}
        end if;
    end if;
    if v_has.keyed < v_has.jobs then
        {seam.before_insert_many()}
        insert into {schema}.job (id, run_at, gated, {new_columns}, {column_option_names})
        select v_ids[n.ord], case when n.gated then {schema}.parked_at() else coalesce(nullif(v_places[n.ord], '-infinity'), n.run_at) end,
               nullif(n.gated, false), {n.new_columns}, {n.column_option_stored}
          from {schema}.new_jobs(enqueue_many.jobs, v_each, v_now) n
         where n.unique_key is null;
        if v_has.keyed > 0 then
            select v_queues || array_agg(l.queue), v_priorities || array_agg(l.priority), v_run_ats || array_agg(l.at)
              into v_queues, v_priorities, v_run_ats
              from (select n.queue, n.priority::smallint, min(n.run_at) as at from {schema}.new_jobs(enqueue_many.jobs, v_each, v_now) n
                     where n.unique_key is null and not n.gated group by 1, 2) l;
        end if;
    end if;
    {seam.inserted_many()}
    {seam.added_many()}
    perform set_config('pg_supervisor.quiet', 'off', true);
    perform {schema}.wake(b.queue, array_agg(distinct b.priority), min(b.at))
       from unnest(v_queues, v_priorities, v_run_ats) as b (queue, priority, at)
      where b.at is not null
      group by b.queue;
    return query select a.ord, a.id, a.id = v_ids[a.ord] from (select generate_subscripts(v_result_ids, 1), unnest(v_result_ids)) as a (ord, id);
end
$fn$;
