-- try_send: send a message to a job. See functions/057_steps_messages.sql.
--
-- Params   id, topic. value: JSON text.
-- Returns  null, or why the job takes no message.
select {schema}.try_send(%(id)s::bigint, %(topic)s::text, %(value)s::text::json)


-- waiting_messages: the first messages that a job has not received, the oldest first.
--
-- Params   id. most: how many. chars: how much of each value; null: all of it.
-- Returns  topic, sent_at, value (JSON text), whether that is cut, and how many messages wait in all.
-- Index    message_waiting, message_pkey.
select m.topic, to_json(m.sent_at) #>> '{}', left(m.value::text, coalesce(%(chars)s::integer, length(m.value::text))),
       (length(m.value::text) > %(chars)s::integer) is true, first.total
  from (select x.id, count(*) over () as total from {schema}.message x
         where x.job_id = %(id)s::bigint and not x.taken and (x.step is null or not {schema}.is_received(x))
         order by x.id limit %(most)s::integer) first
  join {schema}.message m on m.job_id = %(id)s::bigint and m.id = first.id
 order by m.id
