-- write_streams: store what a running job has written. See functions/057_steps_streams.sql.
--
-- Returns  whether the run holds its job.
select {schema}.write_streams(
    %(session)s, %(id)s, %(claims)s, %(whats)s::text[], %(nths)s::integer[], %(streams)s::text[], %(names)s::text[],
    %(numbers)s::integer[], %(befores)s::integer[], %(counts)s::integer[], %(vals)s::text[])


-- read_streams: the next events of streams, and the state of their jobs. See functions/057_steps_streams.sql.
select nth, status, last, seq, part, what, value
  from {schema}.read_streams(%(waiter)s::text, %(ids)s::bigint[], %(streams)s::text[], %(afters)s::bigint[], %(most)s::integer)


-- stream_names: the streams that a job has written to, in the order in which it began them.
select p.stream from {schema}.stream_part p where p.job_id = %(id)s::bigint group by p.stream order by min(array[p.claims, p.nth])
