-- declare_key_ageing: store after how many seconds a job ages at a key. See sql/priority.sql.
insert into {schema}.key_priority (ageing) values (make_interval(secs => %(seconds)s))
    on conflict (one) do update set ageing = excluded.ageing
returning one
