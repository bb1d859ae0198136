-- stream_names: the streams that a job has written to, in the order in which it began them.
select p.stream from {schema}.stream_part p where p.job_id = %(id)s::bigint group by p.stream order by min(array[p.claims, p.nth])
