-- The rows of an aged database. ageing.py fills in the sizes, and commits each paragraph.
select setval('{schema}.job_id_seq', greatest(nextval('{schema}.job_id_seq'), $last)),
       setval('{schema}.outbox_id_seq', greatest(nextval('{schema}.outbox_id_seq'), 2 * $keys));

do $$$$
declare
    v_table text;
    v_day   timestamp;
    v_name  text;
begin
    for v_table, v_day in
        select t, (now() at time zone 'UTC')::date - ago from unnest('{history, outbox_sent}'::text[]) t, generate_series(0, $days) ago
    loop
        v_name := '{schema}.' || v_table || to_char(v_day, '_YYYYMMDD');
        execute format('create table if not exists %s partition of {schema}.%s for values from (%L) to (%L)',
                       v_name, v_table, v_day || '+00', v_day + interval '1 day' || '+00');
        execute format('alter table %s replica identity full', v_name);
        commit;
    end loop;
end $$$$;

-- Ids rise with time. One job in a hundred takes three weeks.
create temporary view aged_job as
select id, at, least(at + case when id % 101 = 0 then interval '21 days' else '1 s' end, now() - interval '1 hour') as ended_at,
       'aged-' || id % $queues as queue, 'aged.' || id % 19 as kind, array['aged:' || id % $keys] as tags,
       id % $every = 0 as dead
  from (select generate_series(1, $ended)::bigint as id) n
 cross join lateral (select now() - interval '2 hours' - ($days * interval '24 hours' - '2 hours') * (1 - id::float8 / $ended)) as t (at);

insert into {schema}.history (id, finished_at, started_at, run_at, created_at, claims, attempts, max_attempts, crashes, max_crashes,
                              priority, queue, kind, tags)
select id, ended_at, at, at, at, 1, 1, 20, 0, 3, 0, queue, kind, tags from aged_job where not dead;

do $$$$
begin
    loop
        begin
            exit when {schema}.index_day() is null;
        exception when lock_not_available then
            null;  -- autovacuum has the day, so try again
        end;
        commit;
    end loop;
end $$$$;

insert into {schema}.dead_letter (id, status, reason, finished_at, started_at, run_at, created_at, claims, attempts, max_attempts,
                                  crashes, max_crashes, priority, queue, kind, tags, payload, headers, last_error, errors)
select id, case when id / $every % 10 = 0 then 'cancelled' else 'dead' end, case when id / $every % 10 = 0 then 'operator' else 'attempts' end,
       ended_at, at, at, at, 1, 1, 1, 0, 3, 0, queue, kind, tags, '{}', '{}', 'ValueError: aged', '[]'
  from aged_job where dead;
insert into {schema}.failed_job (job_id, first_at, at, dead, kind, failure, type, message, place)
select d.id, d.finished_at, d.finished_at, true, d.kind, f.*
  from {schema}.dead_letter d, {schema}.failure_of('ValueError: aged') f where d.id <= $ended and d.status = 'dead';

-- The first of each eight is due next month. It holds an ordering key, and is a parent. The others wait.
create temporary view aged_wait as
select $ended + 1 + n::bigint as id, 'aged:' || n / 8 % $keys as key, 'aged:' || n / 8 as own_key, now() + interval '30 days' as later,
       (array['time', 'parents', 'order', 'concurrency', 'rate', 'sleep', 'signal', 'message'])[n % 8 + 1] as way
  from generate_series(0, $waiting - 1) n;
insert into {schema}.job (id, kind, queue, tags, gated, run_at, unique_key, fair_key)
select id, 'aged.' || way, 'aged-' || id % $queues, array[key], true, case when way in ('time', 'sleep') then later else {parked_at} end,
       case when way = 'message' then own_key end, case when way = 'time' then key end
  from aged_wait;
insert into {schema}.lane (queue, priority) select 'aged-' || n, 0 from generate_series(0, $queues - 1) n;

insert into {schema}.gated (job_id, gate, due_at, ordering_key, concurrency_key, concurrency_limit, rate_key, rate_limit, rate_period)
select id, array_position({gate_names}, way), case when way in ('time', 'concurrency', 'rate') then later else now() end,
       case when way in ('time', 'order') then own_key end, c.*, r.*
  from aged_wait
  left join lateral (select aged_wait.key, 5 where way = 'concurrency') c on true
  left join lateral (select aged_wait.key, 5, interval '1 minute' where way = 'rate') r on true;
insert into {schema}.job_after (parent, child) select id - 1, id from aged_wait where way = 'parents';
insert into {schema}.gate_note (at, gate, key)
select later, array_position({gate_names}, way), key from aged_wait where way in ('concurrency', 'rate');
insert into {schema}.step (job_id, name, number, place, kind, state, until, signal)
select id, 'wait', 1, 1, way, 'waiting', case when way = 'sleep' then later end, case when way = 'signal' then key end
  from aged_wait where way in ('sleep', 'signal', 'message');
insert into {schema}.past_step (job_id, name, number, place, kind, state, failures, began_at, left_at, renewed)
select id, 'charge', 1, 0, 'step', 'done', 0, now(), now(), false from aged_wait where way = 'sleep' limit $keys;
insert into {schema}.message (job_id, topic, value, check_at) select id, 'other', '1', later from aged_wait where way = 'message' limit $keys;

-- What the latest jobs have left, and events.
create temporary view aged_rest as
select n, $ended + 1 - n as id, 'aged-rest:' || n as key, now() + interval '30 days' as later,
       now() - $days * interval '24 hours' * (1 - n::float8 / $keys) as at
  from generate_series(1, $keys) n;
insert into {schema}.result (job_id, value, expires_at) select id, '1', later from aged_rest;
insert into {schema}.run_log (job_id, claims, expires_at, logged, attempt, worker, lines) select id, 1, later, 0, 1, 'aged', '[]' from aged_rest;
insert into {schema}.cause (job_id, parent, type, seed, check_at) select id, id - 1, 'gather', md5(key)::uuid, later from aged_rest;
insert into {schema}.unique_hold (unique_key, job_id, until, states) select key, id, later, '{queued, running, done}' from aged_rest;
insert into {schema}.signal (name, value, expires_at) select key, '1', later from aged_rest;
insert into {schema}.rate (key, started_at, until) select key, now(), later from aged_rest;
insert into {schema}.deleted_job (id, cancelled) select -n, false from aged_rest;
insert into {schema}.stream_part (job_id, claims, nth, stream, part, state, expires_at) select id, 1, 1, 'aged', 1, 'kept', later from aged_rest;
insert into {schema}.stream_event (job_id, seq, part, stream, what, value) select id, 1, 1, 'aged', 'chunk', '1' from aged_rest;
insert into {schema}.inbox (consumer, event_id, seen_at) select 'aged', key, at from aged_rest;
insert into {schema}.inbox_received (consumer, event_id, source, seen_at) select 'aged-role', key, '', at from aged_rest;
insert into {schema}.outbox_sent (id, sent_at, created_at, attempts, topic, event_id) select n, at, at, 1, 'aged', gen_random_uuid() from aged_rest;
insert into {schema}.tally (minute, queue, event, n)
select date_trunc('minute', now()) - (61 + n / $queues) * interval '1 minute', 'aged-' || n % $queues, 'done', 1 from aged_rest;

select count({schema}.add_schedule('aged:' || n, 'aged.tick', '0 0 29 2 *')) from generate_series(1, $schedules) n;
update {schema}.schedule set next_at = now() + interval '30 days' where kind = 'aged.tick';
drop view aged_job, aged_wait, aged_rest;
