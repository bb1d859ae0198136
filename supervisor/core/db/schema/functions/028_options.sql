-- Job options: merging in the handler's defaults, and validating a new job. Each function named `*problem` returns an
-- error text, or null if all is valid. The Python client applies the same rules (core/model/options.py).

-- as_declared: add the handler's declared options to one job of a bulk enqueue, unless the job sets them. Internal.
--
-- An option that depends on a key applies only if the job or the handler sets that key. Tags from both are combined.
create or replace function {schema}.as_declared(p_job jsonb, p_options jsonb) returns jsonb
language plpgsql immutable as $fn$
declare
    v_explicit jsonb := p_job - array(select x.key from jsonb_each(p_job) x where x.value = 'null' and p_options ? x.key);
    v_merged   jsonb := p_options || v_explicit;
begin
    if p_options ? 'tags' and v_explicit ? 'tags' then
        if jsonb_typeof(v_explicit -> 'tags') <> 'array' or v_explicit -> 'tags' @? 'strict $[*] ? (@.type() == "array")' then
            raise exception 'tags must be a list of texts' using errcode = '22023';
        end if;
        v_merged := v_merged || jsonb_build_object('tags', (p_options -> 'tags') || (v_explicit -> 'tags'));
    end if;
    -- all_requirements pairs each such option with the key that it depends on.
    return v_merged - array(select b.name from (values {all_requirements}) as b (name, key) where not v_explicit ? b.name and v_merged ->> b.key is null);
end
$fn$;

-- window_end: the end of the batch window that contains a time, or null without a window. Internal; inlined.
--
-- Windows count from 1970, so all producers agree on them.
create or replace function {schema}.window_end(p_at timestamptz, p_window_s float8) returns timestamptz
language sql stable as $fn$
    select date_bin(make_interval(secs => p_window_s), p_at, 'epoch') + make_interval(secs => p_window_s)
$fn$;

-- problem: validate the common options of a new job. Internal.
--
-- PostgreSQL inlines this function, so a bulk enqueue is checked in one pass. Inlining needs ::text on each operand of
-- ||, which is not immutable for other types. The table's constraints enforce the same rules for raw inserts, but their
-- errors quote the whole row, including the payload.
create or replace function {schema}.problem(
    p_kind text, p_payload jsonb, p_queue text, p_priority integer, p_run_at timestamptz, p_both boolean,
    p_max_attempts integer, p_max_crashes integer, p_timeout_s float8, p_unique_key text, p_on_conflict text, p_headers jsonb
) returns text
language sql stable as $fn$
    select case
        when p_both then 'give run_at or delay, not both'
        when p_on_conflict <> all ({conflict_modes})
            then 'on_conflict is ' || quote_literal(p_on_conflict) || ', must be skip, replace or raise'
        when jsonb_typeof(p_payload) is distinct from 'object'
            then 'payload must be a JSON object, not ' || coalesce(jsonb_typeof(p_payload), 'null')
        when jsonb_typeof(p_headers) is distinct from 'object'
            then 'headers must be a JSON object, not ' || coalesce(jsonb_typeof(p_headers), 'null')
        when p_run_at = 'infinity' then 'run_at must be finite'
        when p_run_at > {schema}.parked_at() then 'run_at must be before the year 10000'
        when p_kind is null or octet_length(p_kind) not between 1 and {max_name_bytes}
            then 'kind must be 1 to {max_name_bytes} bytes long, not ' || coalesce(octet_length(p_kind)::text, 'null')
        when octet_length(p_queue) not between 1 and {max_name_bytes}
            then 'queue must be 1 to {max_name_bytes} bytes long, not ' || octet_length(p_queue)::text
        when octet_length(p_unique_key) not between 1 and {max_key_bytes}
            then 'unique_key must be 1 to {max_key_bytes} bytes long, not ' || octet_length(p_unique_key)::text
        when p_priority not between {min_priority} and {max_priority} then 'priority is ' || p_priority::text || ', must be {min_priority} to {max_priority}'
        when p_max_attempts < 1 then 'max_attempts is ' || p_max_attempts::text || ', must be at least 1'
        when p_max_crashes < 0 then 'max_crashes is ' || p_max_crashes::text || ', must be at least 0'
        when p_timeout_s <= 0 or p_timeout_s = 'NaN' then 'timeout must be above 0'
        when p_timeout_s > {max_timeout_s} then 'timeout must be at most 366 days'
        else coalesce({schema}.json_problem('payload', p_payload, {max_payload_bytes}),
                      case when not p_headers ? {unset_header} then {schema}.json_problem('headers', p_headers, {max_headers_bytes})
                           else coalesce({schema}.json_problem('headers', p_headers - {unset_header}::text, {max_headers_bytes}),
                                         {schema}.json_problem('headers', p_headers, {max_payload_bytes})) end)
    end
$fn$;

-- tags_problem: validate the tags of a job or a signal. Internal; inlined.
create or replace function {schema}.tags_problem(p_tags text[]) returns text
language sql stable as $fn$
    select case
        when array_ndims(p_tags) > 1 or array_position(p_tags, null) is not null then 'tags must be a list of texts, without null'
        when strpos(array_to_string(p_tags, ''), ',') > 0
            then 'tags must not hold a comma, which separates tags in filters: give each tag by itself'
        when '' = any (p_tags) or array_to_string(p_tags, ',') collate "C" ~ '[^,]{101}' then 'tags must be 1 to 100 characters long each'
        when array_to_string(p_tags, ',') collate "C" ~ E'[\\u0001-\\u001f\\u007f]|(^|,) | (,|$)'
            then 'tags must not hold control characters, or begin or end with a space'
        when length(array_to_tsvector(p_tags)) > {max_tags}
            then 'tags are ' || length(array_to_tsvector(p_tags))::text || ', the limit is {max_tags} with those of the handler'
    end
$fn$;

-- options_problem: validate the remaining options: keys, limits, prerequisites, uniqueness and tags. Internal; inlined.
--
-- It is separate from `problem`, so that jobs without these options do not pay for it.
create or replace function {schema}.options_problem(p_unique_key text, {extra_parameters}) returns text
language sql stable as $fn$
    select case
        when octet_length(p_ordering_key) not between 1 and {max_key_bytes}
            then 'ordering_key must be 1 to {max_key_bytes} bytes long, not ' || octet_length(p_ordering_key)::text
        when p_on_dead not in ('next', 'hold') then 'on_dead is ' || quote_literal(p_on_dead) || ', must be next or hold'
        when p_on_dead = 'hold' and p_ordering_key is null then 'on_dead is given, and ordering_key is not'
        when octet_length(p_concurrency_key) not between 1 and {max_key_bytes}
            then 'concurrency_key must be 1 to {max_key_bytes} bytes long, not ' || octet_length(p_concurrency_key)::text
        when p_concurrency_limit is null and p_concurrency_key is not null
            then 'concurrency_limit is not given, and concurrency_key is'
        when p_concurrency_key is null and p_concurrency_limit is not null
            then 'concurrency_key is not given, and concurrency_limit is'
        when p_concurrency_limit not between 1 and 10000
            then 'concurrency_limit is ' || p_concurrency_limit::text || ', must be 1 to 10000'
        when octet_length(p_rate_key) not between 1 and {max_key_bytes}
            then 'rate_key must be 1 to {max_key_bytes} bytes long, not ' || octet_length(p_rate_key)::text
        when p_rate_key is null and p_rate_limit is not null then 'rate_key is not given, and rate_limit is'
        when p_rate_key is null and p_rate_period_s is not null then 'rate_key is not given, and rate_period is'
        when p_rate_limit is null and p_rate_key is not null then 'rate_limit is not given, and rate_key is'
        when p_rate_period_s is null and p_rate_key is not null then 'rate_period is not given, and rate_key is'
        when p_rate_key is null and p_rate_cost is not null then 'rate_key is not given, and rate_cost is'
        when p_rate_cost is null and p_rate_limit not between 1 and {max_rate}
            then 'rate_limit is ' || p_rate_limit::text || ', must be 1 to {max_rate}'
        when p_rate_limit not between 1 and 1000000000 then 'rate_limit is ' || p_rate_limit::text || ', must be 1 to 1000000000'
        when p_rate_cost not between 1 and p_rate_limit
            then 'rate_cost is ' || p_rate_cost::text || ', must be 1 to ' || p_rate_limit::text || ', the rate_limit'
        when p_rate_period_s not between 1 and 366 * 86400
            then 'rate_period is ' || p_rate_period_s::text || ' s, must be 1 second to 366 days'
        when p_rate_cost is null and p_rate_limit > {max_starts_per_s} * p_rate_period_s
            then 'rate_limit is ' || p_rate_limit::text || ' in ' || p_rate_period_s::text || ' s, must be {max_starts_per_s} a second or less'
        when octet_length(p_fair_key) not between 1 and {max_key_bytes}
            then 'fair_key must be 1 to {max_key_bytes} bytes long, not ' || octet_length(p_fair_key)::text
        when p_fair_key is null and p_fair_weight is not null then 'fair_key is not given, and fair_weight is'
        when p_fair_weight not between 1 and 10 then 'fair_weight is ' || p_fair_weight::text || ', must be 1 to 10'
        when array_position(p_after, null) is not null then 'after must not hold null'
        when cardinality(p_after) > {max_parents} then 'after has ' || cardinality(p_after)::text || ' ids, must be at most {max_parents}: use a batch'
        when p_after_failed not in ('hold', 'cancel', 'run')
            then 'after_failed is ' || quote_literal(p_after_failed) || ', must be hold, cancel or run'
        when p_unique_for_s is not null and p_unique_key is null then 'unique_for is given, and unique_key is not'
        when p_unique_for_s <= 0 or p_unique_for_s > {max_delay_s} then 'unique_for must be above 0 and at most 3660 days'
        when p_unique_states is not null and p_unique_key is null then 'unique_states is given, and unique_key is not'
        when cardinality(p_unique_states) = 0 or not p_unique_states <@ array['queued', 'running', 'done', 'dead', 'cancelled']
            then 'unique_states must be one or more of queued, running, done, dead, cancelled'
        when p_unique_for_s is null and not p_unique_states <@ array['queued', 'running']
            then 'unique_for is required if unique_states includes done, dead or cancelled'
        when p_start_within_s <= 0 or p_start_within_s > {max_delay_s} then 'start_within must be above 0 and at most 3660 days'
        when p_finish_within_s <= 0 or p_finish_within_s > {max_delay_s} then 'finish_within must be above 0 and at most 3660 days'
        when p_progress_timeout_s <= 0 or p_progress_timeout_s > {max_timeout_s} then 'progress_timeout must be above 0 and at most 366 days'
        when p_max_delay_s is not null and p_unique_key is null then 'max_delay is given, and unique_key is not'
        when p_max_delay_s <= 0 or p_max_delay_s > {max_delay_s} then 'max_delay must be above 0 and at most 3660 days'
        when p_batch_window_s not between 0.001 and 86400 then 'batch_window must be 1 millisecond to 1 day'
        when p_tags is null then null
        else {schema}.tags_problem(p_tags)
    end
$fn$;

-- problem: check all options of one job in JSON. Internal. The caller has checked their types (type_problem).
create or replace function {schema}.problem(p_job jsonb) returns text
language sql stable as $fn$
    select coalesce(
               {schema}.problem(x.kind, coalesce(p_job -> 'payload', '{}'), x.queue, x.priority,
                                coalesce(x.run_at, now() + make_interval(secs => x.delay)), x.run_at is not null and x.delay is not null,
                                x.max_attempts, x.max_crashes, x.timeout, x.unique_key, x.on_conflict,
                                coalesce(p_job -> 'headers', '{}')),
               {schema}.delay_problem(x.delay), {schema}.options_problem(x.unique_key, {x.extra_names}))
      from jsonb_to_record(p_job) as x (kind text, {plain_record}, {unique_and_extra_record})
$fn$;
