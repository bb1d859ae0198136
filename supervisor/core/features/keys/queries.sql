-- declare_key_ageing: store after how many seconds a job ages at a key. See sql/priority.sql.
--
-- Only supervisors of release 0.10.0 read `until`.
insert into {schema}.key_priority (until, ageing) values ('infinity', make_interval(secs => %(seconds)s))
    on conflict (one) do update set until = excluded.until, ageing = excluded.ageing
returning one
