-- try_send: send a message to a job. See workflows/sql/messages_send.sql.
--
-- Params   id, topic. value, unset: JSON text.
-- Returns  null, or why the job takes no message.
select {schema}.try_send(%(id)s::bigint, %(topic)s::text, %(value)s::text::json, %(unset)s::text::json)


-- waiting_messages: the first messages that a job has not received, the oldest first.
--
-- Params   id. most: how many. chars: how much of each value; null: all of it.
-- Returns  topic, sent_at, value (JSON text), whether that is cut, and how many messages wait in all.
-- Index    message_waiting, message_pkey.
select m.topic, to_json(m.sent_at) #>> '{}', left(m.value::text, coalesce(%(chars)s::integer, length(m.value::text))),
       (length(m.value::text) > %(chars)s::integer) is true, first.total
  from (select x.id, count(*) over () as total from {schema}.message x
         where x.job_id = %(id)s::bigint and not x.taken
           -- This is is_received, which a login that has only SELECT may not call.
           and not exists (select from {schema}.step s where (s.job_id, s.name, s.number) = (x.job_id, x.topic, x.step)
                              and s.state || '' = 'done' and s.seen is distinct from {abandoned} offset 0)
         order by x.id limit %(most)s::integer) first
  join {schema}.message m on m.job_id = %(id)s::bigint and m.id = first.id
 order by m.id


-- try_send_or_start: send a message to the job with a unique key, or add it. See workflows/sql/messages_send.sql.
select id, created, refusal from {schema}.try_send_or_start(%(job)s::text::jsonb, %(topic)s::text, %(value)s::text::json, %(unset)s::text::json)


-- hand_on_messages: move what an ended job has not received to another one. See workflows/sql/messages_send.sql.
select moved, refusal from {schema}.hand_on_messages(%(ended)s::bigint, %(to)s::bigint)


-- unreceived_messages: the messages that ended jobs have left, by job and topic, the latest job first.
--
-- Params   most: how many rows.
-- Returns  the job's id and status, the topic, and how many there are.
-- Index    message_waiting.
select m.job_id, coalesce((select d.status::text from {schema}.dead_letter d where d.id = m.job_id), 'done'), m.topic, count(*)
  from {schema}.message m
 where not m.taken and not exists (select from {schema}.job j where j.id = m.job_id) and (m.step is null or not {schema}.is_received(m))
 group by m.job_id, m.topic
 order by m.job_id desc, m.topic limit %(most)s::integer


-- listed_messages: the latest messages that a job has received, and the first ones that wait.
--
-- Params   id. most: how many of each.
-- Index    message_pkey.
select m.id, m.topic, case when {schema}.is_received(m) then 'received' else 'waiting' end,
       case when m.value::text ~ ('^' || {encrypted_start}) then '(encrypted)' else left(m.value::text, 200) end
  from {schema}.message m
 where m.job_id = %(id)s::bigint and m.id = any (array(
       (select x.id from {schema}.message x where x.job_id = %(id)s::bigint and (x.taken or x.step is not null and {schema}.is_received(x))
         order by x.id desc limit %(most)s::integer)
        union all
       (select x.id from {schema}.message x where x.job_id = %(id)s::bigint and not x.taken and (x.step is null or not {schema}.is_received(x))
         order by x.id limit %(most)s::integer)))
 order by m.id


-- note_sent: record who has sent a signal or a message. See workflows/sql/signals_and_waking.sql.
select {schema}.note_sent(%(field)s::text, %(name)s::text, %(id)s::bigint)
