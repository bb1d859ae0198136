-- declare_key_priority: make keys follow priorities for the next ttl_s seconds. See sql/priority.sql.
insert into {schema}.key_priority (until, ageing)
values (clock_timestamp() + make_interval(secs => %(ttl_s)s), make_interval(secs => %(seconds)s))
    on conflict (one) do update set until = excluded.until, ageing = excluded.ageing
returning until


-- ignored_priority: find a job whose key makes its priority ineffective. See sql/priority.sql.
select i.job_id, i.option from {schema}.ignored_priority() i
